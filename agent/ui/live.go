package ui

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"time"
)

// Limits on how often an open page is rendered again.
const (
	// The pause after a render is pauseFactor times as long as the render. So a page of a large cluster takes no larger
	// share of the time than a page of a small cluster. The faster of the last two renders is used, so that a single slow
	// one causes no long pause.
	pauseFactor = 20
	minPause    = 300 * time.Millisecond // changes may come in bursts
)

// live sends the dynamic part of a page whenever it has changed, as server-sent events, until the visitor leaves. Each
// event has the HTML as a JSON string, because a line break would end the event's data.
func (u *UI) live(w http.ResponseWriter, r *http.Request, p *page, subpath string) {
	w.Header().Set("Content-Type", "text/event-stream")
	w.Header().Set("X-Accel-Buffering", "no") // nginx would keep events until its buffer is full
	rc := http.NewResponseController(w)
	var lastHTML []byte
	index := ""
	var lastTook time.Duration // how long the previous render took
	for ctx := r.Context(); ; {
		index = u.visit(r).wait(p, subpath, index)
		if ctx.Err() != nil {
			return
		}
		start := time.Now()
		s, _ := u.load(u.visit(r), p, subpath) // a new visit, because the visitor may have logged out
		var b bytes.Buffer
		if err := p.template().ExecuteTemplate(&b, "live", s); err != nil {
			u.cfg.Log.Error("could not render a page", "page", p.Title, "error", err)
			return
		}
		line := []byte("event: alive\ndata:\n\n") // sent if the page has not changed
		took := time.Since(start)
		pause := max(minPause, pauseFactor*min(took, lastTook))
		lastTook = took
		if index == "" { // no blocking query tells of changes, so poll
			pause = max(pause, p.refresh)
		}
		if !bytes.Equal(b.Bytes(), lastHTML) {
			text, err := json.Marshal(b.String())
			if err != nil {
				return
			}
			line = fmt.Appendf(nil, "data: %s\n\n", text)
			lastHTML = b.Bytes()
		}
		if _, err := w.Write(line); err != nil || rc.Flush() != nil {
			return
		}
		select {
		case <-ctx.Done():
		case <-time.After(pause):
		}
	}
}

// wait runs a blocking query that returns when the page may have changed since index, or after p.refresh. It returns the
// index for the next call, or "" if the API cannot tell when the page changes. If index is "", wait does not block.
func (v *visit) wait(p *page, subpath, index string) string {
	if p.watch == nil {
		return ""
	}
	path, query := p.watch(v, subpath)
	if index != "" {
		query.Set("index", index)
		query.Set("wait", p.refresh.String())
	}
	if err := v.get(path, query, nil); err != nil && statusOf(err) != http.StatusNotFound {
		return ""
	}
	return v.lastIndex
}

// liveURL returns the URL of a page's live updates, or "" if it has none.
func (v *visit) liveURL(p *page) string {
	if p.refresh == 0 {
		return ""
	}
	query := v.r.URL.Query()
	query.Set("live", "1")
	return "?" + query.Encode()
}

// elementID returns the ID of the element that shows an object, such as a row of a list. Each card and each row of a live page needs an
// ID. An update then finds the element again, with its selection and its focus, even if others have come or gone before it.
func elementID(kind string, names ...string) string {
	return kind + "-" + strings.Join(convert(names, url.PathEscape), "/")
}

// noEntries returns a filter that matches no entry: it asks for entries in which field is empty, and every entry has that field. The
// filter keeps the answer short, for requests that need only the index or other parts of the answer.
func noEntries(field string) url.Values { return url.Values{"filter": {field + ` == ""`}} }
