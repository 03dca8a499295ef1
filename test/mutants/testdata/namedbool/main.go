// Command namedbool is an input of the instrumenter's test whose conditions have a named type.
package main

import "fmt"

type flag bool

func f(a, b flag) flag {
	both := a && b
	var _ flag = both // both must keep its type
	if both {
		return a
	}
	return both
}

func main() { fmt.Println(f(true, false)) }
