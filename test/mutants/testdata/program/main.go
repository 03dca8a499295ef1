// Command program is the input of the instrumenter's test.
package main

import "fmt"

const two = 1 + 1

func f(a, b int) (int, bool) {
	n := two - 1
	n += min(a, b+1)
	if a < b && n > 0 {
		return n, true
	}
	if n < -9 {
		panic("negative: " + fmt.Sprint(n+1))
	}
	return n, false
}

func main() { fmt.Println(f(two, two)) }
