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
var liveParts = [...]struct{ template, event string }{{"live", "message"}, {"header", "header"}}

// pace says how often an open page is rendered. A page of a large cluster must take no larger share of the CPU than one of a small cluster.
type pace struct {
	pause    time.Duration // the shortest time between two renders, because changes may come in bursts
	interval time.Duration // the longest time between two renders, because not all facts have an index
}

// paceFor returns the pace of a page whose render takes cost. cost must not include waiting for servers that are down.
func paceFor(cost time.Duration) pace {
	return pace{pause: min(max(20*cost, 300*time.Millisecond), pollPause), interval: min(max(200*cost, 2*time.Second), 15*time.Second)}
}

const (
	// pollPause is the longest pause between two renders. It also applies if no blocking query tells of changes.
	pollPause = 3 * time.Second
	// watchSlack is how much longer than its wait time a blocking query may take, jitter included. After that the servers may be down,
	// which the render then finds out.
	watchSlack = 1500 * time.Millisecond
)

// live sends the changes of a page until the visitor leaves.
func (u *UI) live(w http.ResponseWriter, r *http.Request, p *page, subpath string) {
	w.Header().Set("Content-Type", "text/event-stream")
	w.Header().Set("X-Accel-Buffering", "no") // nginx would keep events until its buffer is full
	var shown [len(liveParts)]string
	index, wait := "", time.Duration(0)
	fastest := time.Hour // the duration of the fastest render, which has waited least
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
		took := time.Since(start)
		fastest = min(fastest, took)
		pace := paceFor(fastest)
		if index == "" { // no blocking query tells of changes, so poll
			pace.interval = min(pace.interval, pollPause)
			pace.pause = pace.interval
		}
		next := pace.interval + watchSlack + took // during an outage, each render waits for the servers
		fmt.Fprintf(w, "event: alive\ndata: %d\n\n", next.Milliseconds())
		if http.NewResponseController(w).Flush() != nil {
			return
		}
		wait = pace.interval - pace.pause
		select {
		case <-ctx.Done():
		case <-time.After(pace.pause):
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
