package httpapi

import (
	"errors"
	"net/http"

	"lictor/internal/limit"
	"lictor/rpc/wire"
	"lictor/rpc/wire/filter"
)

var errFilterLength = limit.Filter.Mark(failure(http.StatusBadRequest,
	"The filter is too long: at most %d bytes are read. A regular expression (matches) may be shorter than many comparisons",
	filter.MaxLength))

// filterText returns the expression in ?filter, or an error if it is too long or nested too deeply. Such an expression never
// reaches a server, so this also protects servers of Consul.
func (r *request) filterText() (string, error) {
	text := r.q.get("filter")
	if len(text) > filter.MaxLength {
		return "", errFilterLength
	}
	if err := filter.Check(text); err != nil {
		return "", failure(http.StatusBadRequest, "Invalid filter: %s", err)
	}
	return text, nil
}

// filterOf returns a function that reports whether a value matches ?filter, for lists that this agent has itself.
func filterOf[T any](r *request) (func(*T) (bool, error), error) {
	text, err := r.filterText()
	if err != nil {
		return nil, err
	}
	match, err := filter.Matcher[*T](text)
	if err != nil {
		return nil, filterError(err)
	}
	return func(v *T) (bool, error) {
		ok, err := match(v)
		return ok, filterError(err)
	}, nil
}

// filterError adds the status to the error of a filter that this agent has applied itself. As in Consul, an invalid expression gets 500.
func filterError(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, wire.ErrOverLimit):
		return failure(http.StatusBadRequest, "%s", err)
	}
	return failure(http.StatusInternalServerError, "%.250s", err)
}
