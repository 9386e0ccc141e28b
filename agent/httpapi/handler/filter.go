package handler

import (
	"errors"
	"net/http"

	"lictor/internal/limit"
	"lictor/rpc/wire"
	"lictor/rpc/wire/filter"
)

var errFilterLength = limit.Filter.Mark(Errorf(http.StatusBadRequest,
	"The filter is too long: at most %d bytes are read. A regular expression (matches) may be shorter than many comparisons",
	filter.MaxLength))

// filterText returns the expression in ?filter, or an error if it is too long or nested too deeply. Such an expression never
// reaches a server, so this also protects servers of Consul.
func (r *Request) filterText() (string, error) {
	text := r.Params.Get("filter")
	if len(text) > filter.MaxLength {
		return "", errFilterLength
	}
	if err := filter.Check(text); err != nil {
		return "", Errorf(http.StatusBadRequest, "Invalid filter: %s", err)
	}
	return text, nil
}

// Matcher returns a function that reports whether a value matches ?filter, for lists that this agent has itself.
func (r *Request) Matcher[T any]() (func(*T) (bool, error), error) {
	text, err := r.filterText()
	if err != nil {
		return nil, err
	}
	match, err := filter.Matcher[*T](text)
	if err != nil {
		return nil, FilterError(err)
	}
	return func(v *T) (bool, error) {
		ok, err := match(v)
		return ok, FilterError(err)
	}, nil
}

// FilterError adds the status to the error of a filter that this agent has applied itself. As in Consul, an invalid expression gets 500.
func FilterError(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, wire.ErrOverLimit):
		return Errorf(http.StatusBadRequest, "%s", err)
	}
	return Errorf(http.StatusInternalServerError, "%.250s", err)
}
