package bundle

import (
	"bufio"
	"bytes"
	"compress/gzip"
	"encoding/json"
	"errors"
	"fmt"
	"io"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/diagnosis/report"
	"github.com/stelelog/stele/internal/diagnosis/rules"
)

// The limits of a bundle. A week of one busy broker has about 6 MB and 100,000 list elements.
const (
	maxBytes = 128 << 20 // after decompression
	// maxElements bounds the elements of all lists together, and maxListLength those of one list. Two bytes of JSON can
	// become a struct of hundreds of bytes.
	maxElements   = 2_000_000
	maxListLength = 200_000
	// maxFindings bounds the time to group the findings, which is quadratic.
	maxFindings  = 2000
	maxIncidents = 10_000
)

var errTooLarge = errors.New("the bundle is too large; make it for a shorter period, as with --since 1d")

// Encode returns the content of the file. It fails if Decode would reject the bundle for its size.
func (b *Bundle) Encode() ([]byte, error) {
	text, err := json.Marshal(b)
	if err != nil {
		return nil, err
	}
	// Apache Kafka does not hide the credentials in a URL, and the text of any error may quote a URL.
	text = []byte(config.RedactURLs(string(text)))
	if err := checkSize(text); err != nil {
		return nil, err
	}
	var file bytes.Buffer
	compressor := gzip.NewWriter(&file)
	_, err = compressor.Write(text)
	err = errors.Join(err, compressor.Close())
	return file.Bytes(), err
}

// Decode reads a file that may be damaged or crafted. It removes the commands that fix the findings: the file's author
// has chosen them, and they would run on the reader's machine and cluster.
func Decode(file io.Reader) (*Bundle, error) {
	content, err := decompress(file)
	if err != nil {
		return nil, fmt.Errorf("it is not a file of `stele debug bundle`: %w", err)
	}
	text, err := io.ReadAll(io.LimitReader(content, maxBytes+1))
	if err != nil {
		return nil, fmt.Errorf("the bundle is damaged: %w", err)
	}
	if err := checkSize(text); err != nil {
		return nil, err
	}
	var b Bundle
	if err := json.Unmarshal(text, &b); err != nil {
		return nil, fmt.Errorf("the bundle is damaged: %.200q", err.Error()) // the error can quote the file
	}
	if b.Format != format {
		return nil, fmt.Errorf("its format is %.40q, and this version of Stele reads %q", b.Format, format)
	}
	remove := func(string) string { return "" }
	if b.Report != nil {
		if err := checkCauses(b.Report.Findings); err != nil {
			return nil, err
		}
		b.Report.Backup = nil // its age would be counted up to today
		report.EditCommands(b.Report, remove)
	}
	if watch := b.Past.Watch; watch != nil {
		if len(watch.Incidents) > maxIncidents {
			return nil, errTooLarge
		}
		report.EditIncidentCommands(watch.Incidents, remove)
	}
	return &b, nil
}

// decompress returns the JSON of a file, which a person or a browser may have unzipped already.
func decompress(file io.Reader) (io.Reader, error) {
	buffered := bufio.NewReader(file)
	first, err := buffered.Peek(1)
	if err != nil {
		return nil, err
	}
	if first[0] == '{' {
		return buffered, nil
	}
	return gzip.NewReader(buffered)
}

// checkSize returns an error unless text is JSON within the limits.
func checkSize(text []byte) error {
	if len(text) > maxBytes {
		return errTooLarge
	}
	if !json.Valid(text) { // also bounds the depth
		return errors.New("the bundle is damaged: its content is not JSON")
	}
	type container struct {
		isList bool
		length int
	}
	var open []container
	elements, inString := 0, false
	for i := 0; i < len(text); i++ {
		switch c := text[i]; {
		case c == '\\':
			i++ // the escaped character may be a quote
		case c == '"':
			inString = !inString
		case inString:
		case c == '[' || c == '{':
			open = append(open, container{isList: c == '[', length: 1})
		case c == ',':
			open[len(open)-1].length++
		case c == ']' || c == '}':
			closed := open[len(open)-1]
			open = open[:len(open)-1]
			if closed.isList {
				elements += closed.length
			}
			if closed.length > maxListLength || elements > maxElements {
				return errTooLarge
			}
		}
	}
	return nil
}

// checkCauses rejects findings that cause each other, on which rules.Report.Problems would never return.
func checkCauses(findings []rules.Finding) error {
	if len(findings) > maxFindings {
		return errTooLarge
	}
	const maxIDBytes = 1024
	causeOf := map[string]string{}
	for _, f := range findings {
		if f.ID == "" || len(f.ID) > maxIDBytes {
			return errors.New("the bundle is damaged: a finding has an invalid ID")
		}
		causeOf[f.ID] = f.CausedBy
	}
	for id := range causeOf {
		for steps := 0; id != ""; steps++ {
			if steps > len(findings) {
				return errors.New("the bundle is damaged: a finding is its own cause")
			}
			id = causeOf[id]
		}
	}
	return nil
}
