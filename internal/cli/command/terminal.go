package command

import (
	"io"
	"os"
	"sync"
	"unicode/utf8"

	"golang.org/x/term"

	"github.com/stelelog/stele/internal/admin/payload"
)

// terminalWriter shows control characters as escapes, such as \u001b. Clients choose the records and names that commands
// print. A terminal would obey their escape sequences, which can hide output or replace the clipboard.
type terminalWriter struct {
	terminal *os.File

	mu sync.Mutex
	// incomplete has the first bytes of a character that a buffered writer has split between two writes.
	incomplete []byte
}

// escapingOnTerminal returns a terminalWriter for a terminal, and any other stream unchanged.
func escapingOnTerminal(w io.Writer) io.Writer {
	if IsTerminal(w) {
		return &terminalWriter{terminal: fileOf(w)}
	}
	return w
}

func (w *terminalWriter) Write(b []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	text := append(w.incomplete, b...)
	end := 0
	for utf8.FullRune(text[end:]) {
		_, size := utf8.DecodeRune(text[end:])
		end += size
	}
	w.incomplete = text[end:]
	if _, err := w.terminal.WriteString(payload.Printable(string(text[:end]))); err != nil {
		return 0, err
	}
	return len(b), nil
}

// fileOf returns the file behind a standard stream of an Env, or nil if the stream is no file.
func fileOf(stream any) *os.File {
	switch s := stream.(type) {
	case *pipeWriter:
		return fileOf(s.Writer)
	case *terminalWriter:
		return s.terminal
	case *os.File:
		return s
	}
	return nil
}

// IsTerminal reports whether a reader or a writer is a terminal.
func IsTerminal(stream any) bool {
	file := fileOf(stream)
	return file != nil && term.IsTerminal(int(file.Fd()))
}

// Unescaped returns Env.Out or Env.Err without the escaping of control characters, for a child process such as ssh.
func Unescaped(w io.Writer) io.Writer {
	if IsTerminal(w) {
		return fileOf(w)
	}
	return w
}

// ControlTerminal writes a command's own escape sequence, which Env.Out and Env.Err would otherwise show as text. It does
// nothing unless w is a terminal.
func ControlTerminal(w io.Writer, sequence string) {
	if IsTerminal(w) {
		_, _ = fileOf(w).WriteString(sequence) // the next output reports a terminal that is gone
	}
}
