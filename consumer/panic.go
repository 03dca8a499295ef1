package consumer

import (
	"fmt"
	"runtime/debug"
)

// PanicError reports that the handler or the OnFailure of [Consumer.Process] has panicked, or has ended its goroutine
// with [runtime.Goexit], as [testing.T.Fatal] does. The error's text includes the stack.
type PanicError struct {
	Value any    // the argument of panic, or nil after runtime.Goexit
	Stack []byte // the goroutine's stack at that moment, in the format of [debug.Stack]
}

// Error implements the error interface.
func (e *PanicError) Error() string {
	if e.Value == nil {
		return fmt.Sprintf("runtime.Goexit was called\n\n%s", e.Stack)
	}
	return fmt.Sprintf("panic: %v\n\n%s", e.Value, e.Stack)
}

// Unwrap returns e.Value if that is an error, such as a [runtime.Error], and otherwise nil.
func (e *PanicError) Unwrap() error {
	err, _ := e.Value.(error)
	return err
}

// callAndFinish runs callback, and passes its error to finish. If callback does not return, finish gets a PanicError.
//
// Nothing can stop runtime.Goexit, so callAndFinish then does not return either. All work that must follow the callback
// therefore belongs in finish.
func callAndFinish(callback func() error, finish func(error)) {
	var err error
	returned := false
	defer func() {
		if !returned {
			err = &PanicError{Value: recover(), Stack: debug.Stack()}
		}
		finish(err)
	}()
	err = callback()
	returned = true
}
