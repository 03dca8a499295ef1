package cli

import (
	"github.com/spf13/cobra"

	"github.com/stelelog/stele/internal/admin/payload"
)

// schemaFlags are the flags that say where the schemas of keys and values are.
type schemaFlags struct {
	registry []string
}

// addSchemaFlags adds the schema flags to a command that reads records.
func addSchemaFlags(cmd *cobra.Command) *schemaFlags {
	f := &schemaFlags{}
	cmd.Flags().StringSliceVar(&f.registry, "schema-registry", nil, "URL of the schema registry")
	return f
}

// newDecoder returns the decoder that the flags describe. It contacts no server.
func (e *env) newDecoder(_ *cobra.Command, f *schemaFlags) (*payload.Decoder, error) {
	registry, err := payload.NewRegistry(f.registry, "", nil)
	if err != nil {
		return nil, usagef("--schema-registry: %w", err)
	}
	return &payload.Decoder{Registry: registry}, nil
}
