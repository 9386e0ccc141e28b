// Package ui serves the web pages of an agent: what is not healthy in the cluster, the cluster's agents, services, keys,
// encryption and access control, and the manual.
//
// Pages are rendered on the agent, and can be read without JavaScript. A page shows only what the agent's HTTP API returns
// to the visitor, plus the time at which each listed agent has left. No page loads anything from other machines.
//
// A visitor is the person at the browser, and a visit is one request. Each page has a function that loads its content, and a template
// in templates/. The exported fields and methods of this package's unexported types are mostly for the templates. A method named Class
// returns a CSS class: good, fair, bad or planned.
package ui

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"embed"
	"errors"
	"html/template"
	"io/fs"
	"net/http"
	"net/netip"
	"net/url"
	"path"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/encryption"
	"lictor/internal/limit"
	"lictor/internal/text/plural"
)

//go:embed templates static
var files embed.FS

// Config configures a UI. All fields are required.
type Config struct {
	API     http.Handler // the HTTP API of this agent
	Path    string       // of the front page, such as /ui/
	Log     hclog.Logger
	OnLimit limit.Reporter

	Node, Datacenter, Domain string // of this agent
	Version                  string // of the program
	Program                  string // the name of its command
	DNSPort                  int    // 0 or less: none

	NoACLs         bool           // access control is off, so nobody can log in
	AllowWriteFrom []netip.Prefix // http_config.allow_write_http_from; the API applies it

	// LeftAt returns when this agent learned that a node of its datacenter has left, or the zero time if it never did.
	LeftAt func(node string) time.Time
	// Reports returns the last encryption reports of this datacenter's agents, without blocking. It returns nil if the
	// pool is so small that the agents' gossip tags are up to date, and can be used instead.
	Reports func() *encryption.Gathered
	// ParseDuration reads a duration in a form. It is the function that flags use.
	ParseDuration func(text string) (time.Duration, error)
}

// UI serves the pages. It is safe for concurrent use.
type UI struct {
	cfg         Config
	pages       []*page // in the order of the menu
	sessions    sessions
	submissions sync.Map // of recent forms: see submitOnce
	formKey     [32]byte // signs the CSRF tokens of forms

	datacenters atomic.Pointer[datacenterList]
}

// page is one kind of page. Its name is the first part of the path.
type page struct {
	Name, Title string
	// template parses the template at its first call: most agents never show a page.
	template func() *template.Template
	// load returns what the template shows. subpath is the path after the name.
	load func(v *visit, subpath string) (any, error)
	// act does what the form in v.r.PostForm asks for, and returns the URL to which the browser is redirected.
	act func(v *visit, subpath string) (location string, err error)
	// watch returns an API request with a short answer, whose index rises when the page may have changed. Live updates use
	// it as a blocking query. watch is nil if there is no such request.
	watch func(v *visit, subpath string) (path string, query url.Values)
	live  bool   // an open page gets updates
	guide string // the file in docs/guides that explains its subject; "" if there is none
}

// withoutSubpages adapts load for a page that has no subpages.
func withoutSubpages(load func(*visit) (any, error)) func(*visit, string) (any, error) {
	return func(v *visit, subpath string) (any, error) {
		if subpath != "" {
			return nil, errNoPage
		}
		return load(v)
	}
}

// New returns a UI.
func New(cfg Config) *UI {
	u := &UI{cfg: cfg, sessions: sessions{onLimit: cfg.OnLimit}}
	rand.Read(u.formKey[:])
	u.pages = []*page{
		{Name: "", Title: "Overview", load: withoutSubpages(u.overview), watch: watchFailing, live: true, guide: "outages.md"},
		{Name: "services", Title: "Services", load: u.services, watch: watchServices, live: true, guide: "services.md"},
		{Name: "nodes", Title: "Nodes", load: u.nodes, watch: watchNodes, live: true, guide: "maintenance.md"},
		{Name: "cluster", Title: "Cluster", load: withoutSubpages(u.cluster), watch: watchNodes, live: true, guide: "servers.md"},
		{Name: "keys", Title: "Keys", load: u.keys, act: u.changeKey, watch: watchKeys, live: true, guide: "keys.md"},
		{Name: "encryption", Title: "Encryption", load: withoutSubpages(u.encryption),
			act: u.actOnEncryption, live: true, guide: "encryption.md"},
		{Name: "access", Title: "Access", load: u.access, act: u.changeAccess, guide: "access-control.md"},
		{Name: "docs", Title: "Manual", load: u.guides},
	}
	for _, p := range u.pages {
		file := "templates/" + cmp.Or(p.Name, "overview") + ".html"
		p.template = sync.OnceValue(func() *template.Template {
			return template.Must(template.New("layout.html").Funcs(functions).
				ParseFS(files, "templates/layout.html", "templates/header.html", "templates/parts.html", file))
		})
	}
	return u
}

// functions are for the templates.
var functions = template.FuncMap{
	"count": plural.Count[int],
	"id":    elementID,
	"join":  strings.Join,
	"utc":   func(t time.Time) string { return t.UTC().Format("2006-01-02 15:04:05 UTC") },
	"since": sinceOf,
}

// policy is the Content-Security-Policy. A page may load only what this agent serves, and may not be shown in a frame.
const policy = "default-src 'none'; style-src 'self'; script-src 'self'; img-src 'self'; connect-src 'self'; " +
	"form-action 'self'; base-uri 'none'; frame-ancestors 'none'"

// ServeHTTP serves a page, or a file that pages need. If the request has a token in any header, the caller must put it into X-Consul-Token.
func (u *UI) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	h := w.Header()                          // it has the headers of http_config.response_headers
	h.Add("Content-Security-Policy", policy) // a browser enforces each policy that it gets
	setDefault(h, "Referrer-Policy", "same-origin")
	setDefault(h, "Cross-Origin-Opener-Policy", "same-origin")
	relativePath := strings.TrimPrefix(r.URL.Path, u.cfg.Path)
	if file, ok := strings.CutPrefix(relativePath, "static/"); ok {
		u.serveStatic(w, r, file)
		return
	}
	h.Add("Cache-Control", "no-store") // this wins over all other directives
	name, subpath, _ := strings.Cut(relativePath, "/")
	query := r.URL.Query()
	subpath = cmp.Or(query.Get("key"), query.Get("name"), subpath) // a name that cannot be part of a path is a parameter: see pageURL
	v := u.visit(r)
	p := u.pageNamed(name)
	if p == nil {
		u.serveUnknown(w, v)
		return
	}
	switch {
	case r.Method == http.MethodGet || r.Method == http.MethodHead:
		if query.Has("live") && !query.Has("raw") && p.live {
			u.live(w, r, p, subpath)
			return
		}
		u.show(w, v, p, subpath)
	case r.Method == http.MethodPost && p.act != nil:
		u.serveForm(w, v, p, subpath)
	default:
		u.fail(w, v, p, failure{http.StatusMethodNotAllowed, "This page has no form."})
	}
}

// pageNamed returns the page with that name, or nil if there is none.
func (u *UI) pageNamed(name string) *page {
	if i := slices.IndexFunc(u.pages, func(p *page) bool { return p.Name == name }); i >= 0 {
		return u.pages[i]
	}
	return nil
}

// setDefault sets a header, unless the operator has configured it.
func setDefault(h http.Header, name, value string) { h.Set(name, cmp.Or(h.Get(name), value)) }

// serveUnknown answers a request for a URL that no page has.
func (u *UI) serveUnknown(w http.ResponseWriter, v *visit) {
	location := ""
	if v.r.Method == http.MethodGet || v.r.Method == http.MethodHead {
		location = u.fromConsul(v)
	}
	if location == "" {
		u.fail(w, v, u.pages[0], errNoPage)
		return
	}
	redirect(location).send(w)
}

// redirect is the URL to which a page sends the browser in place of HTML.
type redirect string

func (to redirect) send(w http.ResponseWriter) {
	w.Header().Set("Location", string(to)) // http.Redirect would clean the path, and so change a KV key that has "//"
	w.WriteHeader(http.StatusFound)
}

// contentTypes maps the extension of a file to its Content-Type.
var contentTypes = map[string]string{".css": "text/css; charset=utf-8",
	".js": "text/javascript; charset=utf-8", ".svg": "image/svg+xml", ".png": "image/png"}

func (u *UI) serveStatic(w http.ResponseWriter, r *http.Request, name string) {
	b, err := fs.ReadFile(files, path.Join("static", path.Clean("/"+name)))
	if err != nil {
		http.NotFound(w, r)
		return
	}
	w.Header().Set("Content-Type", contentTypes[path.Ext(name)])
	setDefault(w.Header(), "Cache-Control", "max-age=31536000, immutable") // see pageData.File
	w.Write(b)
}

// failure is an error with an HTTP status.
type failure struct {
	code int
	text string
}

func (f failure) Error() string { return f.text }

// download is a file that a page sends in place of HTML. The browser shows a file that has a contentType and no name, and saves all
// others.
type download struct {
	contentType string
	data        []byte
	name        string // the name under which the file is saved; "" leaves the choice to the browser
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

func (u *UI) show(w http.ResponseWriter, v *visit, p *page, subpath string) {
	s, err := u.load(v, p, subpath)
	switch content := s.Content.(type) {
	case download:
		content.send(w)
	case redirect:
		content.send(w)
	default:
		s.Confirmation = v.takeConfirmation(w)
		u.write(w, s, statusOf(err))
	}
}

// denied reports whether err is a refusal, which another token might have avoided.
func denied(err error) bool {
	code := statusOf(err)
	return code == http.StatusForbidden || code == http.StatusUnauthorized
}

func statusOf(err error) int {
	switch f, isFailure := errors.AsType[failure](err); {
	case err == nil:
		return http.StatusOK
	case isFailure:
		return f.code
	}
	return http.StatusInternalServerError
}

// fail shows an error. If the error is a formError, the form with the visitor's input follows.
func (u *UI) fail(w http.ResponseWriter, v *visit, p *page, err error) {
	s := u.newPageData(v, p)
	s.Error, s.Denied = err.Error(), denied(err)
	s.Live = "" // a live update would replace the error
	if formErr, ok := errors.AsType[formError](err); ok {
		s.Content = formErr.page
	}
	u.write(w, s, statusOf(err))
}

func (u *UI) write(w http.ResponseWriter, s pageData, code int) {
	s.Visitor.identifyBrowser(w)
	if s.Visitor.loginEnded { // this page says so, and later ones need not
		http.SetCookie(w, s.Visitor.expiredCookie(s.Visitor.cookieName()))
	}
	var b bytes.Buffer
	if err := s.Page.template().Execute(&b, s); err != nil {
		u.cfg.Log.Error("could not render a page", "page", s.Page.Title, "error", err)
		http.Error(w, "This page could not be rendered. See the agent's log for details.", http.StatusInternalServerError)
		return
	}
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	w.WriteHeader(code)
	w.Write(b.Bytes())
}
