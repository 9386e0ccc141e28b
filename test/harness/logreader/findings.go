package logreader

import (
	"errors"
	"fmt"
)

// each puts a name in front of err, or of each error that was joined to it.
func each(name string, err error) error {
	all := split(err)
	for i := range all {
		all[i] = fmt.Errorf("%s: %w", name, all[i])
	}
	return errors.Join(all...)
}

func split(err error) []error {
	if joined, ok := err.(interface{ Unwrap() []error }); ok {
		var all []error
		for _, e := range joined.Unwrap() {
			all = append(all, split(e)...)
		}
		return all
	}
	if err == nil {
		return nil
	}
	return []error{err}
}

// findings are errors in entries or records. A mistake that is made in each of them is one finding.
type findings struct {
	first []found
	times map[string]int // by text
}

type found struct{ where, text string }

func (f *findings) add(where string, err error) {
	for _, e := range split(err) {
		text := e.Error()
		if f.times[text] == 0 {
			f.first = append(f.first, found{where, text})
		}
		if f.times == nil {
			f.times = map[string]int{}
		}
		f.times[text]++
	}
}

func (f *findings) err() error {
	var all []error
	for _, first := range f.first {
		if more := f.times[first.text] - 1; more > 0 {
			first.where += fmt.Sprintf(" and %d more", more)
		}
		all = append(all, fmt.Errorf("%s: %s", first.where, first.text))
	}
	return errors.Join(all...)
}
