package apply

import (
	"cmp"
	"context"
	"fmt"
	"path/filepath"
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sr"

	"github.com/stelelog/stele/internal/admin/desired"
	"github.com/stelelog/stele/internal/admin/payload"
	"github.com/stelelog/stele/internal/admin/registry"
)

// Schemas has the contents of the schema files, by subject.
type Schemas map[string]sr.Schema

// ReadSchemas reads the files of the subjects. A relative path starts at dir. The error is a desired.Problems.
func ReadSchemas(subjects []desired.Subject, dir string) (Schemas, error) {
	schemas := Schemas{}
	var problems desired.Problems
	for _, subject := range subjects {
		if subject.Compatibility != "" && !slices.Contains(registry.Levels, subject.Compatibility) {
			problems.Add(subject.Line, "compatibility must be one of %v, not %s", registry.Levels, subject.Compatibility)
		}
		path := subject.File
		if path == "" {
			continue
		}
		if !filepath.IsAbs(path) {
			path = filepath.Join(dir, path)
		}
		schema, err := registry.ReadFile(path, subject.References)
		if err != nil {
			problems.Add(subject.Line, "%v", err)
		}
		schemas[subject.Name] = schema
	}
	return schemas, problems.Err()
}

// Plan returns the changes that give the built-in registry these schemas and the subjects' levels, and why it would reject any.
// A plan deletes no version, because records may still need it.
func (s Schemas) Plan(
	ctx context.Context, client *kgo.Client, subjects []desired.Subject,
) (changes []desired.Change, problems desired.Problems, _ error) {
	for _, subject := range subjects {
		own, incompatibilities, err := s.planSubject(ctx, registry.NewClient(client), subject, changes)
		if registry.IsRejection(err) {
			incompatibilities = []string{err.Error()}
		} else if err != nil {
			return nil, nil, fmt.Errorf("read the subject %s: %w", subject.Name, err)
		}
		for _, text := range incompatibilities {
			problems.Add(subject.Line, "subject %s: %s", subject.Name, text)
		}
		changes = append(changes, own...)
	}
	return changes, problems, nil
}

// planSubject is Plan for one subject. earlier has the changes of the subjects above it in the file.
func (s Schemas) planSubject(
	ctx context.Context, client registry.Client, subject desired.Subject, earlier []desired.Change,
) (changes []desired.Change, incompatibilities []string, _ error) {
	level, err := client.Level(ctx, subject.Name, false)
	if err != nil {
		return nil, nil, err
	}
	changesLevel := subject.Compatibility != "" && subject.Compatibility != level
	if changesLevel {
		changes = append(changes, desired.Change{
			Action: desired.Update, Kind: desired.OfCompatibility, Name: subject.Name, Line: subject.Line, Value: subject.Compatibility,
			Detail: fmt.Sprintf("%s, was %s", subject.Compatibility, cmp.Or(level, "the default")),
		})
	}
	schema, hasFile := s[subject.Name]
	if !hasFile {
		return changes, nil, nil
	}
	registration := desired.Change{Action: desired.Create, Kind: desired.OfSchema, Name: subject.Name, Line: subject.Line, Detail: subject.File}
	awaitsReference := slices.ContainsFunc(earlier, func(change desired.Change) bool {
		isNamed := func(ref sr.SchemaReference) bool { return ref.Subject == change.Name }
		return change.Kind == desired.OfSchema && slices.ContainsFunc(schema.References, isNamed)
	})
	// The registry cannot parse the file yet, so only the registration itself can check it.
	if awaitsReference {
		return append(changes, registration), nil, nil
	}
	schema, err = s.pinned(ctx, client, subject.Name, 0)
	if err != nil {
		return nil, nil, err
	}
	if _, err := client.LookUp(ctx, subject.Name, schema); !registry.IsNotFound(err) {
		return changes, nil, err
	}
	incompatibilities, err = client.Check(ctx, subject.Name, schema)
	// The verdict was for the old level.
	if changesLevel {
		incompatibilities = nil
	}
	return append(changes, registration), incompatibilities, err
}

// pinned returns the schema of a subject, in which each reference to another declared file names the version that has that file. The
// latest version of a shared subject may be the work of any producer. depth counts the references that have led to the subject.
func (s Schemas) pinned(ctx context.Context, client registry.Client, subject string, depth int) (sr.Schema, error) {
	schema := s[subject]
	if depth > len(s) {
		return schema, fmt.Errorf("the references of %s form a circle; remove one of them", subject)
	}
	schema.References = slices.Clone(schema.References)
	for i, ref := range schema.References {
		if _, isDeclared := s[ref.Subject]; !isDeclared || ref.Version != payload.Latest {
			continue
		}
		target, err := s.pinned(ctx, client, ref.Subject, depth+1)
		if err != nil {
			return schema, err
		}
		found, err := client.LookUp(ctx, ref.Subject, target)
		if err != nil {
			return schema, fmt.Errorf("list %s above the schemas that refer to it: %w", ref.Subject, err)
		}
		schema.References[i].Version = found.Version
	}
	return schema, nil
}

func (s Schemas) register(ctx context.Context, client registry.Client, subject string) error {
	schema, err := s.pinned(ctx, client, subject, 0)
	if err == nil {
		_, err = client.Register(ctx, subject, schema)
	}
	return err
}

func (x *Executor) changeSubject(ctx context.Context, changes []desired.Change) (err error) {
	client := registry.NewClient(x.Client)
	for _, change := range changes {
		if change.Kind == desired.OfCompatibility {
			err = client.SetLevel(ctx, change.Name, change.Value)
		} else {
			err = x.Schemas.register(ctx, client, change.Name)
		}
		if err != nil {
			return fmt.Errorf("subject %s: %w", change.Name, err)
		}
	}
	return nil
}
