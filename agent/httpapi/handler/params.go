package handler

import (
	"net/http"
	"slices"
	"strconv"
	"strings"
)

// Params are the query parameters of a request, in their order. Names are case-sensitive.
// If a parameter is given twice, the first value is used.
type Params []Param

// Param is a query parameter.
type Param struct{ Name, Value string }

// lookup returns the value of a parameter, and whether it was given, even without a value.
func (p Params) lookup(name string) (value string, given bool) {
	for i := range p {
		if p[i].Name == name {
			return p[i].Value, true
		}
	}
	return "", false
}

// Has reports whether a parameter was given, even without a value.
func (p Params) Has(name string) bool {
	_, given := p.lookup(name)
	return given
}

// Get returns the value of a parameter, or "".
func (p Params) Get(name string) string {
	value, _ := p.lookup(name)
	return value
}

// All returns the values of a parameter that may be given several times.
func (p Params) All(name string) []string {
	var values []string
	for i := range p {
		if p[i].Name == name {
			values = append(values, p[i].Value)
		}
	}
	return values
}

// Without returns the parameters that have other names. It changes p.
func (p Params) Without(names ...string) Params {
	return slices.DeleteFunc(p, func(one Param) bool { return slices.Contains(names, one.Name) })
}

// Flag returns whether a parameter is on. "?wan" and "?wan=1" are on, "?wan=false" is
// off.
func (p Params) Flag(name string) bool {
	v, given := p.lookup(name)
	return given && v != "0" && !strings.EqualFold(v, "false")
}

// Bool returns the value of a parameter that must be a boolean. A parameter without a
// value is true.
func (p Params) Bool(name string) (bool, error) {
	v, given := p.lookup(name)
	if v == "" {
		return given, nil
	}
	b, err := strconv.ParseBool(v)
	if err != nil {
		return false, Errorf(http.StatusBadRequest, "Invalid value for ?%s", name)
	}
	return b, nil
}

// Number returns the value of a numeric parameter and whether it was given. The error has
// no status, so that the answer is a 500, as clients expect.
func (p Params) Number(name string) (n uint64, given bool, err error) {
	v, given := p.lookup(name)
	if !given {
		return 0, false, nil
	}
	n, err = strconv.ParseUint(v[:min(len(v), 100)], 10, 64)
	return n, true, err
}

// Pairs returns the values of a parameter in the form "key:value", or nil if there are
// none.
func (p Params) Pairs(name string) map[string]string {
	var m map[string]string
	for _, pair := range p.All(name) {
		if m == nil {
			m = map[string]string{}
		}
		k, v, _ := strings.Cut(pair, ":")
		m[k] = v
	}
	return m
}
