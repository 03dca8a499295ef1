package records

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/stelelog/stele/clientconfig"
	"github.com/stelelog/stele/internal/admin/payload"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/cli/command"
)

// NewRegistry returns a client of the registry in the client properties, or nil if they name none. A non-empty override
// replaces their URLs.
func NewRegistry(properties map[string]string, override string) (*payload.Registry, error) {
	// The credentials of one registry must not be sent to another.
	if own := properties[command.RegistryURL]; override != "" && own != "" && override != own {
		properties = nil
	}
	urls := cmp.Or(override, properties[command.RegistryURL])
	if urls == "" {
		return nil, nil
	}
	get := func(name string) string { return cmp.Or(properties[command.RegistryPrefix+name], properties[name]) }
	options := payload.RegistryOptions{
		URLs: config.SplitList(urls), UserInfo: get("basic.auth.user.info"), Token: get("bearer.auth.token"),
	}
	tls := map[string]string{}
	for name, value := range properties {
		if strings.HasPrefix(name, command.RegistryPrefix+"ssl.") {
			tls[strings.TrimPrefix(name, command.RegistryPrefix)] = value
		}
	}
	if len(tls) > 0 {
		tls["security.protocol"] = "SSL"
		secured, err := clientconfig.New(tls) // without SASL, there is nothing to close
		if err != nil {
			return nil, command.Usagef("%sssl.*: %w", command.RegistryPrefix, err)
		}
		options.DialTLS = secured.Dial
	}
	registry, err := payload.NewRegistry(options)
	if err != nil {
		return nil, command.Usagef("schema registry: %w", err)
	}
	return registry, nil
}

// SchemaFlags are the flags that say where the schemas of keys and values are.
type SchemaFlags struct {
	registry   string
	choices    []*schemaChoice
	protoPaths []string
	raw        bool
	// topic is set by a command that writes. A command that reads finds the ID of a registered schema in each record.
	topic string
}

// schemaChoice is --key-schema with --key-message, or the same for the value.
type schemaChoice struct {
	part            payload.Part
	schema, message string
	// number is --key-type.
	number string
}

var numberTypes = strings.Join(payload.NumberTypes, ", ")

// AddSchemaFlags adds the schema flags to a command that reads records.
func AddSchemaFlags(cmd *cobra.Command) *SchemaFlags {
	f := newSchemaFlags(cmd, "decode %ss with this .avsc, .proto or .json file instead of the registry")
	cmd.Flags().BoolVar(&f.raw, "raw", false, "do not decode keys and values, even if the profile has a registry")
	return f
}

// newSchemaFlags adds the flags that reading and writing share. In usage, %s stands for "key" or "value".
func newSchemaFlags(cmd *cobra.Command, usage string) *SchemaFlags {
	f := &SchemaFlags{choices: []*schemaChoice{{part: payload.Key}, {part: payload.Value}}}
	flags := cmd.Flags()
	flags.StringVar(&f.registry, "schema-registry", "", "URL of the schema registry (default: that of the profile)")
	for _, c := range f.choices {
		part := string(c.part)
		flags.StringVar(&c.schema, part+"-schema", "", fmt.Sprintf(usage, part))
		flags.StringVar(&c.message, part+"-message", "", "Protobuf message type, if --"+part+"-schema has several")
		flags.StringVar(&c.number, part+"-type", "", "the "+part+"s are binary numbers, as Java writes them: "+numberTypes)
		command.CompleteFlag(cmd, part+"-type", payload.NumberTypes...)
	}
	flags.StringArrayVar(&f.protoPaths, "proto-path", nil, "directory with imported .proto files; may be repeated")
	return f
}

// NewDecoder returns the decoder that the flags and the profile describe.
func NewDecoder(e *command.Env, cmd *cobra.Command, f *SchemaFlags) (*payload.Decoder, error) {
	decoder := &payload.Decoder{Schemas: map[payload.Part]*payload.Schema{}}
	if f.raw {
		if slices.ContainsFunc(f.choices, func(c *schemaChoice) bool { return c.schema+c.number != "" }) {
			return nil, command.Usagef("--raw cannot be combined with --key-schema or --value-schema, or with a type")
		}
		return decoder, nil
	}
	settings, err := e.ClientSettings(cmd.Flags().Changed("bootstrap-server"))
	if err != nil {
		return nil, err
	}
	decoder.Registry, err = NewRegistry(settings.Properties, f.registry)
	if err != nil {
		return nil, err
	}
	for _, c := range f.choices {
		if c.schema == "" && c.message != "" {
			return nil, command.Usagef("--%[1]s-message needs --%[1]s-schema", c.part)
		}
		if c.number != "" {
			decoder.Schemas[c.part] = payload.NumberSchema(c.number)
			if decoder.Schemas[c.part] == nil || c.schema != "" {
				return nil, command.Usagef("--%[1]s-type %s: use one of %s, and no --%[1]s-schema", c.part, c.number, numberTypes)
			}
		}
		if c.schema == "" {
			continue
		}
		decoder.Schemas[c.part], err = f.load(cmd.Context(), c, decoder.Registry)
		if errors.Is(err, payload.ErrWhichMessage) {
			return nil, command.Usagef("--%s-message: %w", c.part, err)
		}
		if err != nil {
			return nil, fmt.Errorf("--%s-schema: %w", c.part, err)
		}
	}
	return decoder, nil
}

// load returns the schema of a choice: a file, "latest", "id:ID", "subject:NAME" or "subject:NAME@VERSION".
func (f *SchemaFlags) load(ctx context.Context, c *schemaChoice, registry *payload.Registry) (*payload.Schema, error) {
	idText, byID := strings.CutPrefix(c.schema, "id:")
	subject, bySubject := strings.CutPrefix(c.schema, "subject:")
	if c.schema == "latest" {
		subject, bySubject = payload.Subject(f.topic, c.part), true
	}
	switch {
	case !byID && !bySubject:
		schema, err := payload.LoadSchema(ctx, c.schema, c.message, f.protoPaths)
		if err != nil {
			return nil, command.AsUsage(err)
		}
		return schema, nil
	case f.topic == "":
		return nil, command.Usagef("expected a file; with a registry, omit this flag, " +
			"since each record names its schema")
	case registry == nil:
		return nil, command.Usagef("%s needs a registry; add --schema-registry URL, or %s to the profile", c.schema,
			command.RegistryURL)
	case byID:
		id, err := strconv.ParseInt(idText, 10, 32)
		if err != nil || id < 1 {
			return nil, command.Usagef("%s: expected a positive schema ID, as in id:7", c.schema)
		}
		return registry.ByID(ctx, int(id), c.message)
	}
	subject, versionText, hasVersion := strings.Cut(subject, "@")
	if !hasVersion {
		return registry.BySubject(ctx, subject, payload.Latest, c.message)
	}
	version, err := strconv.Atoi(versionText)
	if err != nil || version < 1 {
		return nil, command.Usagef("%s: expected a positive version, as in subject:orders-value@3", c.schema)
	}
	return registry.BySubject(ctx, subject, version, c.message)
}
