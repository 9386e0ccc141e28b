package ui

import (
	"net/url"
	"slices"
	"strconv"
	"strings"
)

// This file has what the lists of all pages share: the search, the order and the pagination.

// perPage is how many rows a list has.
const perPage = 200

// row is a line of a list with a search form.
type row interface {
	Class() string   // the CSS class of the row's state, by which the list can be filtered
	texts() []string // the texts that the search matches against
}

// searchWords returns the distinct words of the search form, in lower case.
func searchWords(v *visit) []string {
	words := strings.Fields(strings.ToLower(v.r.URL.Query().Get("q")))
	slices.Sort(words)
	return slices.Compact(words)
}

// search removes the rows that lack the state or one of the words of the search form.
func search[R row](v *visit, rows []R) []R {
	class, words := v.r.URL.Query().Get("status"), searchWords(v)
	return slices.DeleteFunc(rows, func(r R) bool {
		if class != "" && r.Class() != class {
			return true
		}
		return slices.ContainsFunc(words, func(word string) bool {
			return !slices.ContainsFunc(r.texts(), func(text string) bool { return strings.Contains(strings.ToLower(text), word) })
		})
	})
}

// HiddenSearchFields returns the parameters of the URL that a search must keep.
func (s pageData) HiddenSearchFields() map[string]string {
	query, fields := s.Visitor.r.URL.Query(), map[string]string{}
	for _, name := range []string{"dc", "key", "name", "sort"} {
		if value := query.Get(name); value != "" {
			fields[name] = value
		}
	}
	return fields
}

// sortOrder is the column by which a list is sorted. In a URL it is the parameter sort: "name", or "-name" for the reverse order.
type sortOrder struct {
	column   string
	reversed bool
}

// sortHeading is the heading of a column by which a list can be sorted.
type sortHeading struct {
	Link      string // sorts by this column, or reverses the order if the list is sorted by it already
	Direction string // the value of aria-sort; "" if the list is sorted by another column
}

// requestedOrder returns the order that requestURL asks for. The first of the columns is the default.
func requestedOrder(requestURL *url.URL, columns ...string) sortOrder {
	column, reversed := strings.CutPrefix(requestURL.Query().Get("sort"), "-")
	if !slices.Contains(columns, column) {
		return sortOrder{column: columns[0]}
	}
	return sortOrder{column, reversed}
}

// directed applies the direction of the order to the result of a comparison.
func (o sortOrder) directed(comparison int) int {
	if o.reversed {
		return -comparison
	}
	return comparison
}

// heading returns the heading of a column. Its link leads to the first page of the same search.
func (o sortOrder) heading(requestURL *url.URL, column string) (h sortHeading) {
	query := requestURL.Query()
	query.Del("live")
	query.Del("page")
	query.Set("sort", column)
	switch {
	case o.column == column && o.reversed:
		h.Direction = "descending"
	case o.column == column:
		h.Direction = "ascending"
		query.Set("sort", "-"+column)
	}
	h.Link = "?" + query.Encode()
	return h
}

// pagination has the URLs of the previous and the next page of a list. A URL is "" if there is no such page.
type pagination struct{ Before, After string }

// paginate returns the page of a list that requestURL asks for, and the links to its neighbours.
func paginate[T any](requestURL *url.URL, list []T) (rows []T, links pagination) {
	page, _ := strconv.Atoi(requestURL.Query().Get("page"))
	lastPage := max(len(list)-1, 0) / perPage
	page = min(max(page, 0), lastPage)
	address := func(n int) string {
		q := requestURL.Query()
		q.Del("live")
		q.Set("page", strconv.Itoa(n))
		return "?" + q.Encode()
	}
	if page > 0 {
		links.Before = address(page - 1)
	}
	if page < lastPage {
		links.After = address(page + 1)
	}
	return list[page*perPage : min((page+1)*perPage, len(list))], links
}

// listPage is the list of all services or all nodes.
type listPage[R row] struct {
	Rows       []R
	Found, All int
	pagination
	Lost *losses // the lost servers; only the list of nodes has them
}

// IsList tells the template that it does not show one service or one node.
func (*listPage[R]) IsList() bool { return true }

// newList returns the requested page of the rows that match the visitor's search.
func newList[R row](v *visit, all []R, order func(a, b R) int) *listPage[R] {
	found := search(v, all)
	slices.SortFunc(found, order)
	p := &listPage[R]{All: len(all), Found: len(found)}
	p.Rows, p.pagination = paginate(v.r.URL, found)
	return p
}

// head returns the first n entries of a list, and the number of the others.
func head[T any](list []T, n int) ([]T, int) { return list[:min(len(list), n)], max(0, len(list)-n) }
