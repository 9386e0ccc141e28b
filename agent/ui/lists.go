package ui

import (
	"net/url"
	"slices"
	"strconv"
	"strings"
)

// This file has what the lists of all pages share: the search and the pagination.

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
	for _, name := range []string{"dc", "key", "name"} {
		if value := query.Get(name); value != "" {
			fields[name] = value
		}
	}
	return fields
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
