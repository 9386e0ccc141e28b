package main

import (
	"bytes"
	"encoding/json"
)

// A count is the number of items that an answer must have in a scene of this size.
type count func(size int) int

func exactly(n int) count  { return func(int) int { return n } }
func sizePlus(n int) count { return func(size int) int { return size + n } }

var one, all = exactly(1), sizePlus(0)

// tenth counts the numbers that end in 1.
func tenth(size int) int { return (size + 8) / 10 }

// countItems returns the length of a JSON array or object, or the number of lines of any other answer. If an object wraps a collection,
// as those of transactions, prepared queries and nodes do, it counts that.
func countItems(answer []byte) int {
	var decoded any
	if json.Unmarshal(answer, &decoded) != nil {
		return bytes.Count(answer, []byte("\n"))
	}
	if wrapper, ok := decoded.(object); ok {
		for _, key := range []string{"Results", "Nodes", "Services"} {
			if inner, ok := wrapper[key]; ok {
				decoded = inner
			}
		}
	}
	list, _ := decoded.([]any)
	fields, _ := decoded.(object)
	return len(list) + len(fields)
}
