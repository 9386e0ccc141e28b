package limit_test

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"testing"

	"lictor/internal/limit"
)

func TestOnlyMarkedErrorsAreReported(t *testing.T) {
	var reported []limit.Name
	report := limit.Reporter(func(name limit.Name, _ error) { reported = append(reported, name) })
	marked := limit.Memory.Errorf("read: %w", io.EOF)
	if marked.Error() != "read: EOF" || !errors.Is(marked, io.EOF) {
		t.Errorf("the mark has changed the error: %v", marked)
	}
	for _, err := range []error{nil, io.EOF, limit.Memory.Mark(nil), errors.New(marked.Error()), fmt.Errorf("call: %w", marked)} {
		report.Failed(err)
	}
	if want := []limit.Name{limit.Memory}; !slices.Equal(reported, want) {
		t.Errorf("reported %v, want %v", reported, want)
	}
}
