package ui

import (
	"net/url"
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"golang.org/x/text/cases"
	"golang.org/x/text/unicode/norm"
)

// This file has what the lists of all pages share: the search, the order and the pagination.

// perPage is how many rows a list has.
const perPage = 200

// row is a line of a list with a search form.
type row interface {
	Class() string   // the CSS class of the row's state, by which the list can be filtered
	texts() []string // the texts that the search matches against
}

// foldForSearch returns text without the differences that a search ignores: case, accents, and whether a letter is stored as one code
// point or as several. Accents cannot count if case does not: Greek capitals drop them, and the capital of the Turkish i has a dot.
func foldForSearch(text string) string {
	if isASCII(text) { // nearly all names are, and this is many times faster
		return strings.ToLower(text)
	}
	return norm.NFC.String(strings.Map(func(r rune) rune {
		// These are the accents of Latin, Greek and Cyrillic. The marks of other scripts, such as vowel signs, are part of the spelling.
		if isAccent := r >= '\u0300' && r <= '\u036f'; isAccent {
			return -1
		}
		return unicode.ToLower(unicode.ToUpper(r)) // cases.Fold keeps the Turkish dotless i apart from its capital I
	}, cases.Fold().String(norm.NFD.String(text))))
}

func isASCII(text string) bool {
	for i := range len(text) {
		if text[i] >= utf8.RuneSelf {
			return false
		}
	}
	return true
}

// searchWords returns the distinct words of the search form, after foldForSearch.
func searchWords(v *visit) []string {
	words := strings.Fields(foldForSearch(v.r.URL.Query().Get("q")))
	slices.Sort(words)
	return slices.Compact(words)
}

// search removes the rows that lack the state or one of the words of the search form.
func search[R row](v *visit, rows []R) []R {
	class, words := v.r.URL.Query().Get("status"), searchWords(v)
	return slices.DeleteFunc(rows, func(r R) bool {
		return class != "" && r.Class() != class || !hasWords(r, words)
	})
}

// hasWords reports whether each word is in one of the texts of a row.
func hasWords[R row](r R, words []string) bool {
	if len(words) == 0 {
		return true
	}
	text := foldForSearch(strings.Join(r.texts(), " ")) // a word has no space, so it cannot match across two texts
	return !slices.ContainsFunc(words, func(word string) bool { return !strings.Contains(text, word) })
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
