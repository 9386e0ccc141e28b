package ui

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"time"
)

// Limits on how often an open page is made again.
const (
	// shareOfTime is how much longer the pause after a look is than the look, or than the one before if that was faster: a
	// single slow look costs little. So a page of a large cluster costs no more than that of a small one.
	shareOfTime = 20
	minPause    = 300 * time.Millisecond // changes may come in bursts
)

// live sends the changing part of a page whenever it has changed, as server-sent events, until the visitor leaves. Each
// event is the HTML as a JSON string, because events have lines.
func (u *UI) live(w http.ResponseWriter, r *http.Request, p *page, rest string) {
	w.Header().Set("Content-Type", "text/event-stream")
	w.Header().Set("X-Accel-Buffering", "no") // nginx would keep events until its buffer is full
	rc := http.NewResponseController(w)
	var last []byte
	index := ""
	var before time.Duration // how long the last look took
	for ctx := r.Context(); ; {
		index = u.visit(r).wait(p, rest, index)
		if ctx.Err() != nil {
			return
		}
		start := time.Now()
		s, _ := u.load(u.visit(r), p, rest) // a new visit, because the visitor may have logged out
		var b bytes.Buffer
		if err := p.template.ExecuteTemplate(&b, "live", s); err != nil {
			u.cfg.Log.Error("a page could not be made", "page", p.Title, "error", err)
			return
		}
		line := []byte("event: alive\ndata:\n\n")
		took := time.Since(start)
		pause := max(minPause, shareOfTime*min(took, before))
		before = took
		if index == "" {
			pause = max(pause, p.every)
		}
		if !bytes.Equal(b.Bytes(), last) {
			text, err := json.Marshal(b.String())
			if err != nil {
				return
			}
			line, last = fmt.Appendf(nil, "data: %s\n\n", text), b.Bytes()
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

// wait returns when the page may have changed since index, and after p.every at the latest. It returns the index for the
// next call, or "" if the API cannot tell when the page changes. With the index "", it does not wait.
func (v *visit) wait(p *page, rest, index string) string {
	if p.news == nil {
		return ""
	}
	path, query := p.news(v, rest)
	if index != "" {
		query.Set("index", index)
		query.Set("wait", p.every.String())
	}
	if err := v.get(path, query, nil); err != nil && statusOf(err) != http.StatusNotFound {
		return ""
	}
	return v.index
}

// without returns the query for a list without the entries that have a name. Only the index of the answer counts.
func without(name string) url.Values { return url.Values{"filter": {name + ` == ""`}} }
