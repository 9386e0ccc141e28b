package ui

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"time"
)

// This file sends the live updates of an open page, as server-sent events. static/live.js receives them. Each render ends with the
// event "alive", whose data is the number of milliseconds within which the next one is expected. A page that does not get it in time
// says that it is out of date, whether the agent, the network or the servers are to blame.

// liveParts are the templates that are sent when they have changed, each with the name of its event. The data of an event is the HTML as
// a JSON string, because a line break would end the data.
var liveParts = [...]struct{ template, event string }{{"header", "header"}, {"live", "message"}}

// An open page is rendered when its blocking query returns, and at the latest after an interval, because not all facts have an index.
// The interval grows with the size of the data, so that a page of a large cluster takes no larger share of the CPU than one of a small
// cluster. The duration of a render would be a bad measure: it includes waiting for servers that are down.
const (
	shortestInterval = 2 * time.Second
	longestInterval  = 30 * time.Second
	intervalPerByte  = 2 * time.Microsecond
	// rendersPerInterval limits the renders during a burst of changes.
	rendersPerInterval = 6
	// watchSlack is how much longer than the interval a blocking query may take, jitter included. After that the servers may be down,
	// which the render then finds out.
	watchSlack = 2 * time.Second
)

// live sends the changes of a page until the visitor leaves.
func (u *UI) live(w http.ResponseWriter, r *http.Request, p *page, subpath string) {
	w.Header().Set("Content-Type", "text/event-stream")
	w.Header().Set("X-Accel-Buffering", "no") // nginx would keep events until its buffer is full
	var shown [len(liveParts)]string
	index, wait := "", time.Duration(0)
	for ctx := r.Context(); ; {
		index = u.visit(r).watch(p, subpath, index, wait)
		if ctx.Err() != nil {
			return
		}
		start := time.Now()
		v := u.visit(r) // a new visit, because the visitor may have logged out
		v.pageID = r.URL.Query().Get("live")
		s, _ := u.load(v, p, subpath)
		if err := sendChanges(w, s, &shown); err != nil {
			u.cfg.Log.Error("could not render a page", "page", p.Title, "error", err)
			return
		}
		interval := min(max(time.Duration(v.bytesRead)*intervalPerByte, shortestInterval), longestInterval)
		next := interval + watchSlack + time.Since(start) // during an outage, each render waits for the servers
		fmt.Fprintf(w, "event: alive\ndata: %d\n\n", next.Milliseconds())
		if http.NewResponseController(w).Flush() != nil {
			return
		}
		pause := interval / rendersPerInterval
		if index == "" { // no blocking query tells of changes, so poll
			pause = interval
		}
		wait = interval - pause
		select {
		case <-ctx.Done():
		case <-time.After(pause):
		}
	}
}

// sendChanges sends the liveParts that differ from those in shown, and updates shown. It returns only the errors of rendering.
func sendChanges(w io.Writer, s pageData, shown *[len(liveParts)]string) error {
	for i, part := range liveParts {
		var html strings.Builder
		if err := s.Page.template().ExecuteTemplate(&html, part.template, s); err != nil {
			return err
		}
		if html.String() != shown[i] {
			shown[i] = html.String()
			data, _ := json.Marshal(shown[i]) // any string can be encoded
			fmt.Fprintf(w, "event: %s\ndata: %s\n\n", part.event, data)
		}
	}
	return nil
}

// watch runs a blocking query that returns when the page may have changed since index, or after wait. It returns the
// index for the next call, or "" if the API cannot tell when the page changes. If index is "", watch does not block.
func (v *visit) watch(p *page, subpath, index string, wait time.Duration) string {
	if p.watch == nil {
		return ""
	}
	path, query := p.watch(v, subpath)
	if index != "" {
		query.Set("index", index)
		query.Set("wait", wait.String())
	}
	if err := v.getWithin(wait+watchSlack, path, query, nil); err != nil && statusOf(err) != http.StatusNotFound {
		return ""
	}
	return v.lastIndex
}

// liveURL returns the URL of a page's live updates, or "" if it has none. The URL carries the PageID, so that updated forms keep it.
func (v *visit) liveURL(p *page) string {
	if !p.live {
		return ""
	}
	query := v.r.URL.Query()
	query.Set("live", v.PageID())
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
