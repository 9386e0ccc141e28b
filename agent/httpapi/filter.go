package httpapi

import (
	"net/http"

	"lictor/rpc/wire/filter"
)

var errFilterLength = failure(http.StatusBadRequest, "The filter is too long: at most %d bytes are read. A regular expression (matches) may be shorter than many comparisons", filter.MaxLength)

// filterOf returns a function that reports whether a value matches ?filter, for lists that this agent has itself.
func filterOf[T any](r *request) (func(*T) (bool, error), error) {
	text := r.q.get("filter")
	if len(text) > filter.MaxLength {
		return nil, errFilterLength
	}
	match, err := filter.Matcher[*T](text)
	if err != nil {
		return nil, failure(http.StatusInternalServerError, "%.250s", err)
	}
	return match, nil
}
