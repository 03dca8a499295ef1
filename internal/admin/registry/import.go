package registry

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
)

// Contents is everything that a registry has.
type Contents struct {
	// Versions has each version after those to which it refers.
	Versions []Version
	// Levels has the registry's compatibility level under "", and that of each subject with a level of its own.
	Levels  map[string]string
	deleted map[subjectVersion]bool
}

// ReadAll reads the contents of a registry, including the soft-deleted versions: records with their IDs may still exist.
func (c Client) ReadAll(ctx context.Context, progress func(format string, args ...any)) (*Contents, error) {
	subjects, err := c.Subjects(ctx, true)
	if err != nil {
		return nil, err
	}
	contents := &Contents{Levels: map[string]string{}, deleted: map[subjectVersion]bool{}}
	contents.Levels[""], err = c.Level(ctx, "", true)
	if err != nil {
		return nil, err
	}
	isRead := map[subjectVersion]bool{}
	for i, subject := range subjects {
		progress("read %d of %d subjects", i, len(subjects))
		if err := c.readSubject(ctx, subject, contents, isRead); err != nil {
			return nil, fmt.Errorf("subject %s: %w", subject, err)
		}
	}
	return contents, nil
}

func (c Client) readSubject(ctx context.Context, subject string, into *Contents, isRead map[subjectVersion]bool) error {
	if strings.HasPrefix(subject, contextPrefix) {
		return errors.New("it belongs to a context, and Stele's registry has none")
	}
	all, allErr := c.Versions(ctx, subject, true)
	level, levelErr := c.Level(ctx, subject, false)
	live, liveErr := c.Versions(ctx, subject, false)
	if IsNotFound(liveErr) {
		liveErr = nil // all versions are soft-deleted
	}
	if err := cmp.Or(allErr, levelErr, liveErr); err != nil {
		return err
	}
	if level != "" {
		into.Levels[subject] = level
	}
	for _, number := range all {
		into.deleted[subjectVersion{subject, number}] = !slices.Contains(live, number)
		if err := c.readVersion(ctx, subjectVersion{subject, number}, into, isRead); err != nil {
			return err
		}
	}
	return nil
}

func (c Client) readVersion(ctx context.Context, at subjectVersion, into *Contents, isRead map[subjectVersion]bool) error {
	if isRead[at] {
		return nil
	}
	isRead[at] = true
	v, err := c.Version(ctx, at.Subject, at.Version)
	if err != nil {
		return err
	}
	if v.SchemaMetadata != nil || v.SchemaRuleSet != nil {
		return fmt.Errorf("version %d of %s has metadata or a ruleSet, and Stele's registry supports neither", at.Version, at.Subject)
	}
	for _, ref := range v.References {
		if err := c.readVersion(ctx, subjectVersion{ref.Subject, ref.Version}, into, isRead); err != nil {
			return err
		}
	}
	into.Versions = append(into.Versions, v)
	return nil
}

// Import adds contents with their IDs and version numbers. It skips what the registry has already, and stops at an ID or a version
// that has another meaning there.
//
// Meanwhile the registry is in the mode IMPORT, and issues no ID that the rest of the import may need. It stays in that mode if the
// import is interrupted.
func (c Client) Import(ctx context.Context, contents *Contents, progress func(format string, args ...any)) error {
	setMode := func(mode string) error {
		return c.do(ctx, http.MethodPut, map[string]string{"mode": mode}, nil, "/mode?force=true")
	}
	if err := setMode(modeImport); err != nil {
		return err
	}
	err := c.importContents(ctx, contents, progress)
	if err != nil && !IsRejection(err) {
		return fmt.Errorf("%w; the registry accepts no new schemas until you run the import again", err)
	}
	return errors.Join(err, setMode(modeReadWrite))
}

func (c Client) importContents(ctx context.Context, contents *Contents, progress func(format string, args ...any)) error {
	for i, v := range contents.Versions {
		progress("imported %d of %d versions", i, len(contents.Versions))
		if err := c.do(ctx, http.MethodPost, v, nil, "/subjects/%v/versions", v.Subject); err != nil {
			return fmt.Errorf("version %d of the subject %s: %w", v.Version, v.Subject, err)
		}
	}
	for _, v := range slices.Backward(contents.Versions) {
		if !contents.deleted[subjectVersion{v.Subject, v.Version}] {
			continue
		}
		// An earlier run may have deleted the version. And one to which a live version refers must stay.
		if err := c.Delete(ctx, v.Subject, v.Version, false); err != nil && !IsRejection(err) {
			return err
		}
	}
	for subject, level := range contents.Levels {
		if err := c.SetLevel(ctx, subject, level); err != nil {
			return err
		}
	}
	return nil
}
