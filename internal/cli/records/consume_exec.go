package records

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"os/exec"
	"time"
)

// batchWriter receives the printed records of one poll, and then Flush. They count as consumed only if Flush succeeds.
type batchWriter interface {
	io.Writer
	Flush() error
}

// newBatchWriter returns the destination of the records that the flags select.
func (o *consumeOptions) newBatchWriter(ctx context.Context, out, notes io.Writer) batchWriter {
	if o.exec == "" {
		return bufio.NewWriterSize(out, o.outputBufferSize())
	}
	return &commandWriter{ctx: ctx, script: o.exec, out: out, notes: notes}
}

// commandWriter runs the command of --exec for each batch.
type commandWriter struct {
	bytes.Buffer
	ctx        context.Context
	script     string
	out, notes io.Writer
}

func (w *commandWriter) Flush() error {
	if w.Len() == 0 {
		return nil
	}
	defer w.Reset()
	// In `jq … | psql …`, psql would otherwise succeed with the part of the batch that jq has printed before it failed.
	shell := []string{"bash", "-o", "pipefail"}
	if _, err := exec.LookPath("bash"); err != nil {
		shell = []string{"sh"}
	}
	cmd := exec.CommandContext(w.ctx, shell[0], append(shell[1:], "-e", "-c", w.script)...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = bytes.NewReader(w.Bytes()), w.out, w.notes
	cmd.WaitDelay = time.Second // after an interrupt, a child of the shell may still have the pipes
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("the command of --exec has failed (%w); the records of that batch are not committed, so the next run "+
			"gets them again", err)
	}
	return nil
}
