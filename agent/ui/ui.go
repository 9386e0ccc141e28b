// Package ui has the web pages of an agent: what is not healthy in the cluster, its agents, services and keys, how it
// encrypts, and the manual.
//
// A page is made on the agent, and can be read without JavaScript. It shows only what the agent's HTTP API gives to the
// visitor, and of agents that it names as gone, the time. No page loads anything from other machines.
package ui

import (
	"bytes"
	"cmp"
	"embed"
	"errors"
	"fmt"
	"hash/crc32"
	"html/template"
	"io/fs"
	"net/http"
	"net/url"
	"path"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/plural"
	"lictor/rpc/wire"
)

//go:embed templates static
var files embed.FS

// Config configures a UI. All fields are required.
type Config struct {
	API  http.Handler // the HTTP API of this agent
	Path string       // of the front page, such as /ui/
	Log  hclog.Logger

	Node, Datacenter, Domain string // of this agent
	Version                  string // of the program
	Program                  string // the name of its command
	DNSPort                  int    // 0 or less: none

	// LeftAt returns when this agent heard that another one of its datacenter has left; zero if it never did.
	LeftAt func(node string) time.Time
}

// UI serves the pages. It is safe for concurrent use.
type UI struct {
	cfg      Config
	pages    []*page // in the order of the menu
	sessions sessions

	datacenters atomic.Value // []string: the last answer of the servers
}

// page is one kind of page. Its name is the first part of the path.
type page struct {
	Name, Title string
	template    *template.Template
	// load returns what the template shows. rest is the path after the name.
	load func(v *visit, rest string) (any, error)
	// act does what the form in v.r.PostForm asks for, and returns the address of the page to go to.
	act func(v *visit, rest string) (to string, err error)
	// news returns a request to the API with a short answer, whose index rises when the page may have changed. It is nil
	// if there is none.
	news  func(v *visit, rest string) (path string, query url.Values)
	every time.Duration // the longest time between two looks, while somebody watches; 0: the page does not change
	guide string        // the file in docs/guides that explains its subject; "" if there is none
}

// single returns the load of a page that has no others below it.
func single(load func(*visit) (any, error)) func(*visit, string) (any, error) {
	return func(v *visit, rest string) (any, error) {
		if rest != "" {
			return nil, errNoPage
		}
		return load(v)
	}
}

// New returns a UI. It returns an error only if a template is wrong.
func New(cfg Config) (*UI, error) {
	u := &UI{cfg: cfg}
	u.pages = []*page{
		{Name: "", Title: "Overview", load: single(u.overview), act: u.prove, news: failingNews, every: 10 * time.Second, guide: "web-pages.md"},
		{Name: "services", Title: "Services", load: u.services, news: servicesNews, every: 30 * time.Second, guide: "dns.md"},
		{Name: "nodes", Title: "Nodes", load: u.nodes, news: nodesNews, every: 10 * time.Second, guide: "web-pages.md"},
		{Name: "cluster", Title: "Cluster", load: single(u.cluster), news: nodesNews, every: 10 * time.Second, guide: "servers.md"},
		{Name: "keys", Title: "Keys", load: u.keys, act: u.changeKey, news: keysNews, every: 30 * time.Second, guide: "web-pages.md"},
		{Name: "encryption", Title: "Encryption", load: single(u.encryption), act: u.testEncryption, every: 5 * time.Second, guide: "encryption.md"},
		{Name: "access", Title: "Access", load: u.access, act: u.changeAccess, guide: "access-control.md"},
		{Name: "docs", Title: "Guides", load: u.guides},
	}
	for _, p := range u.pages {
		var err error
		file := "templates/" + cmp.Or(p.Name, "overview") + ".html"
		if p.template, err = template.New("layout.html").Funcs(functions).ParseFS(files, "templates/layout.html", file); err != nil {
			return nil, fmt.Errorf("ui: %w", err)
		}
	}
	return u, nil
}

// functions are for the templates.
var functions = template.FuncMap{
	"count": plural.Count[int],
	"join":  strings.Join,
	"days":  func(d time.Duration) int { return int(d / (24 * time.Hour)) },
	"utc":   func(t time.Time) string { return t.UTC().Format("2006-01-02 15:04:05 UTC") },
	"since": sinceOf,
}

// policy lets a page use only what this agent serves, and nobody else show a page in a frame.
const policy = "default-src 'none'; style-src 'self'; script-src 'self'; img-src 'self'; connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'"

// ServeHTTP serves a page, or a file that pages need.
func (u *UI) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	h := w.Header()
	h.Set("Content-Security-Policy", policy)
	h.Set("Referrer-Policy", "same-origin") // with no-referrer, browsers hide from the agent which site a form is on
	h.Set("Cross-Origin-Opener-Policy", "same-origin")
	below := strings.TrimPrefix(r.URL.Path, u.cfg.Path)
	if file, ok := strings.CutPrefix(below, "static/"); ok {
		u.file(w, r, file)
		return
	}
	h.Set("Cache-Control", "no-store")
	name, rest, _ := strings.Cut(below, "/")
	query := r.URL.Query()
	rest = cmp.Or(query.Get("key"), query.Get("name"), rest) // see address
	v := u.visit(r)
	i := slices.IndexFunc(u.pages, func(p *page) bool { return p.Name == name })
	if i < 0 {
		u.fail(w, v, u.pages[0], errNoPage)
		return
	}
	p := u.pages[i]
	switch {
	case r.Method == http.MethodGet || r.Method == http.MethodHead:
		if query.Has("live") && !query.Has("raw") && p.every > 0 {
			u.live(w, r, p, rest)
			return
		}
		u.show(w, v, p, rest)
	case r.Method == http.MethodPost && p.act != nil:
		u.do(w, v, p, rest)
	default:
		u.fail(w, v, p, failure{http.StatusMethodNotAllowed, "This page has no form."})
	}
}

// types are the types of the files.
var types = map[string]string{".css": "text/css; charset=utf-8", ".js": "text/javascript; charset=utf-8", ".svg": "image/svg+xml", ".png": "image/png"}

func (u *UI) file(w http.ResponseWriter, r *http.Request, name string) {
	b, err := fs.ReadFile(files, path.Join("static", path.Clean("/"+name)))
	if err != nil {
		http.NotFound(w, r)
		return
	}
	w.Header().Set("Content-Type", types[path.Ext(name)])
	w.Header().Set("Cache-Control", "max-age=31536000, immutable") // see shown.File
	w.Write(b)
}

// failure is an error with the status of its answer.
type failure struct {
	code int
	text string
}

func (f failure) Error() string { return f.text }

// shown is what the layout shows around a page.
type shown struct {
	*UI
	Page    *page
	Rest    string // the path after the page's name
	Content any
	Error   string // why there is no Content, or why a form had no effect
	Denied  bool   // a token might help
	Live    string // address of the news; "" if there are none
	DC      string // the datacenter that was asked for; "" is the agent's own
	Query   string
	Visitor *visit
}

// Title, Current and the others are for the templates.
func (s shown) Title() string   { return s.Page.Title }
func (s shown) Current() string { return s.Page.Name }
func (s shown) Config() Config  { return s.cfg }

// Tab returns the title of the browser's tab. What differs most between tabs comes first. Contents that have a method
// Subject say themselves what they are about.
func (s shown) Tab() string {
	subject := cmp.Or(s.Rest, s.Query)
	if named, ok := s.Content.(interface{ Subject() string }); ok {
		subject = cmp.Or(named.Subject(), subject)
	}
	parts := []string{subject, s.Page.Title, s.Shown(), "Lictor"}
	return strings.Join(slices.DeleteFunc(parts, func(part string) bool { return part == "" }), " · ")
}

// To returns the address of a page in the same datacenter.
func (s shown) To(page string) string { return s.address(page, "", s.DC) }

// Link returns the address of something on a page, in the same datacenter and with more parameters. It is for links and
// for the actions of forms.
func (s shown) Link(page, name string, params ...string) string {
	return s.address(page, name, s.DC, params...)
}

// ToKey returns the address of a key or a folder, with more parameters.
func (s shown) ToKey(key string, params ...string) string { return s.Link("keys", key, params...) }

// ToState returns the address of a list with only the rows of one class.
func (s shown) ToState(page, mood string) string {
	to, query, _ := strings.Cut(s.To(page), "?")
	return to + "?" + strings.TrimSuffix("status="+mood+"&"+query, "&")
}

// ToService and ToNode return the address of a service and of a node.
func (s shown) ToService(name string) string    { return s.address("services", name, s.DC) }
func (s shown) ToNode(name string) string       { return s.address("nodes", name, s.DC) }
func (s shown) ToNodeIn(dc, name string) string { return s.address("nodes", name, dc) }

// address returns the address of a page, or that of something on it whose name may have any bytes, with more parameters.
// Browsers change paths with "." and "..", so such a name is a parameter.
func (u *UI) address(page, name, dc string, params ...string) string {
	q := url.Values{}
	for _, p := range params {
		q.Set(p, "")
	}
	if dc != "" && dc != u.cfg.Datacenter {
		q.Set("dc", dc)
	}
	to, parts := u.cfg.Path+page, strings.Split(name, "/")
	if slices.Contains(parts, ".") || slices.Contains(parts, "..") {
		q.Set("name", name)
	} else if name != "" {
		for i, part := range parts {
			parts[i] = url.PathEscape(part)
		}
		to += "/" + strings.Join(parts, "/")
	}
	if len(q) > 0 {
		to += "?" + q.Encode()
	}
	return to
}

// with is a part of what a page shows, for templates that also need the addresses of other pages.
type with struct {
	shown
	Of any
}

// With returns a part together with the page around it.
func (s shown) With(part any) with { return with{s, part} }

// File returns the address of a file that pages need. It changes with the contents, so that browsers can keep the file.
func (s shown) File(name string) (string, error) {
	b, err := fs.ReadFile(files, "static/"+name)
	return fmt.Sprintf("%sstatic/%s?%08x", s.cfg.Path, name, crc32.ChecksumIEEE(b)), err
}

// States returns the states that a list can be filtered by, and Status the chosen one.
func (s shown) States() []struct{ Value, Text string } {
	return []struct{ Value, Text string }{{"good", "passing"}, {"fair", "warning"}, {"bad", "critical"}, {"planned", "maintenance"}}
}

func (s shown) Status() string { return s.Visitor.r.URL.Query().Get("status") }

// Nav returns the pages, in order.
func (s shown) Nav() []*page { return s.pages }

func (u *UI) shown(v *visit, p *page) shown {
	s := shown{UI: u, Page: p, DC: v.dc, Visitor: v, Query: v.r.URL.Query().Get("q")}
	if p.every > 0 {
		q := v.r.URL.Query()
		q.Set("live", "1")
		s.Live = "?" + q.Encode()
	}
	return s
}

// load returns a page with its contents, or with the reason why there are none.
func (u *UI) load(v *visit, p *page, rest string) (s shown, err error) {
	s = u.shown(v, p)
	s.Rest = rest
	if s.Content, err = p.load(v, rest); err != nil {
		s.Content, s.Error, s.Denied = nil, err.Error(), denied(err)
	}
	return s, err
}

// download is what a page sends in place of HTML. The browser saves it, unless it has a type.
type download struct {
	contentType string
	data        []byte
	name        string // of the file; "" leaves it to the browser
}

func (d download) send(w http.ResponseWriter) {
	w.Header().Set("Content-Type", cmp.Or(d.contentType, "application/octet-stream"))
	if d.name != "" {
		w.Header().Set("Content-Disposition", `attachment; filename="`+d.name+`"`)
	} else if d.contentType == "" {
		w.Header().Set("Content-Disposition", "attachment")
	}
	w.Write(d.data)
}

func (u *UI) show(w http.ResponseWriter, v *visit, p *page, rest string) {
	s, err := u.load(v, p, rest)
	if d, ok := s.Content.(download); ok {
		d.send(w)
		return
	}
	u.write(w, s, statusOf(err))
}

// denied reports whether another token might have helped.
func denied(err error) bool {
	code := statusOf(err)
	return code == http.StatusForbidden || code == http.StatusUnauthorized
}

func statusOf(err error) int {
	var f failure
	switch {
	case err == nil:
		return http.StatusOK
	case errors.As(err, &f):
		return f.code
	}
	return http.StatusInternalServerError
}

// notSaved is an error with the contents of a page that has the form again, with what somebody has typed.
type notSaved struct {
	error
	page any
}

func (n notSaved) Unwrap() error { return n.error }

// fail shows an error, and below it what somebody has typed, if the error has that.
func (u *UI) fail(w http.ResponseWriter, v *visit, p *page, err error) {
	s := u.shown(v, p)
	s.Error, s.Live, s.Denied = err.Error(), "", denied(err)
	if typed, ok := errors.AsType[notSaved](err); ok {
		s.Content = typed.page
	}
	u.write(w, s, statusOf(err))
}

func (u *UI) write(w http.ResponseWriter, s shown, code int) {
	var b bytes.Buffer
	if err := s.Page.template.Execute(&b, s); err != nil {
		u.cfg.Log.Error("a page could not be made", "page", s.Page.Title, "error", err)
		http.Error(w, "This page could not be made: the agent's log says why.", http.StatusInternalServerError)
		return
	}
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	w.WriteHeader(code)
	w.Write(b.Bytes())
}

// do runs the action of a form, and then redirects the browser to a page.
func (u *UI) do(w http.ResponseWriter, v *visit, p *page, rest string) {
	if err := v.r.ParseForm(); err != nil {
		u.fail(w, v, p, failure{http.StatusBadRequest, "The form could not be read: " + err.Error()})
		return
	}
	v.w, v.dc = w, cmp.Or(wire.Fold(v.r.PostForm.Get("dc")), v.dc)
	to, err := p.act(v, rest)
	if err != nil {
		u.fail(w, v, p, err)
		return
	}
	if d, ok := v.once.(download); ok {
		d.send(w)
		return
	}
	if v.once != nil {
		s := u.shown(v, p)
		s.Content = v.once
		u.write(w, s, http.StatusOK)
		return
	}
	w.Header().Set("Location", to) // http.Redirect would change keys with two slashes
	w.WriteHeader(http.StatusSeeOther)
}
