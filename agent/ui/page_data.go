package ui

import (
	"cmp"
	"fmt"
	"hash/crc32"
	"io/fs"
	"net/url"
	"slices"
	"strings"
)

// This file has the data that every template gets, and builds the URLs of pages.

// pageData is the data of a template: the content of a page, and what the layout shows around it.
type pageData struct {
	*UI
	Page    *page
	Rest    string // the path after the page's name
	Content any
	Error   string // why there is no Content, or why a form had no effect
	Denied  bool   // a token might help
	Live    string // the URL of the live updates; "" if there are none
	DC      string // the datacenter that was asked for; "" is the agent's own
	Query   string // the text in the search form
	Visitor *visit

	Confirmation string // what the visitor's last form has done
}

// Title, Current and the others are for the templates.
func (s pageData) Title() string   { return s.Page.Title }
func (s pageData) Current() string { return s.Page.Name }
func (s pageData) Config() Config  { return s.cfg }

// Tab returns the title of the browser's tab, the most specific part first. Content that has a method Subject provides that part
// itself.
func (s pageData) Tab() string {
	subject := cmp.Or(s.Rest, s.Query)
	if named, ok := s.Content.(interface{ Subject() string }); ok {
		subject = cmp.Or(named.Subject(), subject)
	}
	parts := []string{subject, s.Page.Title, s.PageDatacenter(), "Lictor"}
	return strings.Join(slices.DeleteFunc(parts, func(part string) bool { return part == "" }), " · ")
}

// To returns the URL of a page in the same datacenter.
func (s pageData) To(page string) string { return s.pageURL(page, "", s.DC) }

// Link returns the URL of a named object on a page, in the same datacenter. params are added as query parameters without a
// value. Link is for links and for the actions of forms.
func (s pageData) Link(page, name string, params ...string) string {
	return s.pageURL(page, name, s.DC, params...)
}

// ToKey returns the URL of a key or a folder, with more parameters.
func (s pageData) ToKey(key string, params ...string) string { return s.Link("keys", key, params...) }

// ToValue returns the URL of the page with a key's value, even if the key has the name of a folder.
func (s pageData) ToValue(key string) string { return s.valueURL(key, s.DC) }

// ToState returns the URL of a list with only the rows in one state. class is a Value of States, such as "bad".
func (s pageData) ToState(page, class string) string {
	link, query, _ := strings.Cut(s.To(page), "?")
	return link + "?" + strings.TrimSuffix("status="+class+"&"+query, "&")
}

// ToService and ToNode return the URL of a service and of a node.
func (s pageData) ToService(name string) string    { return s.pageURL("services", name, s.DC) }
func (s pageData) ToNode(name string) string       { return s.pageURL("nodes", name, s.DC) }
func (s pageData) ToNodeIn(dc, name string) string { return s.pageURL("nodes", name, dc) }

// pageURL returns the URL of a page or, if name is not "", of the object with that name on the page. name may have any
// bytes. Browsers normalize "." and ".." in a path, so a name with such a segment becomes a query parameter. params are
// added as query parameters without a value.
func (u *UI) pageURL(page, name, dc string, params ...string) string {
	q := url.Values{}
	for _, p := range params {
		q.Set(p, "")
	}
	if dc != "" && dc != u.cfg.Datacenter {
		q.Set("dc", dc)
	}
	link, parts := u.cfg.Path+page, strings.Split(name, "/")
	if slices.Contains(parts, ".") || slices.Contains(parts, "..") {
		q.Set("name", name)
	} else if name != "" {
		for i, part := range parts {
			parts[i] = url.PathEscape(part)
		}
		link += "/" + strings.Join(parts, "/")
	}
	if len(q) > 0 {
		link += "?" + q.Encode()
	}
	return link
}

// partData is a part of what a page shows, for templates that also need the URLs of other pages.
type partData struct {
	pageData
	Of any
}

// With returns a part together with the page around it.
func (s pageData) With(part any) partData { return partData{s, part} }

// File returns the URL of a static file. The URL has a checksum of the content, so that browsers can cache the file
// indefinitely.
func (s pageData) File(name string) (string, error) {
	b, err := fs.ReadFile(files, "static/"+name)
	return fmt.Sprintf("%sstatic/%s?%08x", s.cfg.Path, name, crc32.ChecksumIEEE(b)), err
}

// States returns the states that a list can be filtered by, and Status the chosen one.
func (s pageData) States() []struct{ Value, Text string } {
	return []struct{ Value, Text string }{{"good", "passing"}, {"fair", "warning"}, {"bad", "critical"}, {"planned", "maintenance"}}
}

func (s pageData) Status() string { return s.Visitor.r.URL.Query().Get("status") }

// Nav returns the pages, in order.
func (s pageData) Nav() []*page { return s.pages }

func (u *UI) newPageData(v *visit, p *page) pageData {
	return pageData{UI: u, Page: p, DC: v.dc, Visitor: v, Query: v.r.URL.Query().Get("q"), Live: v.liveURL(p)}
}

// load returns a page with its contents, or with the reason why there are none.
func (u *UI) load(v *visit, p *page, subpath string) (s pageData, err error) {
	s = u.newPageData(v, p)
	s.Rest = subpath
	if err = v.checkDatacenter(); err != nil {
		s.DC = "" // the menu leads back to this agent's datacenter
	} else {
		s.Content, err = p.load(v, subpath)
	}
	if err != nil {
		s.Content, s.Error, s.Denied = nil, err.Error(), denied(err)
	}
	return s, err
}
