package access

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/consul/api"
	"github.com/miekg/dns"

	"lictor/agent/services/watches"
	"lictor/test/harness"
)

// This file has the ways in which an agent answers, for the tests in withdrawn_rights_test.go.

// askedAt is an agent, and the datacenter about which it is asked.
type askedAt struct {
	agent  *harness.Agent
	server bool
	dc     string // "" for the agent's own
	west   bool   // the answer comes from dc2
	north  bool   // the answer comes from dc3
}

type answerWay struct {
	name string
	// open gets an answer that has the word "vault". ended returns nil once that answer has ended.
	open func(asker) (ended func() error, err error)

	local      bool // the agent decides and answers itself
	dns        bool
	query      bool // of a prepared query
	failover   bool // the prepared query is in dc1, and finds its instances in dc2
	eastOnly   bool
	ownDC      bool // it cannot be asked about another datacenter
	loggedIn   bool // a page of a visitor who has logged in with the token
	needsToken bool // the caller must have a token of its own
}

func (way answerWay) existsAt(at askedAt) bool {
	switch {
	case way.failover, way.eastOnly:
		return !at.west && !at.north
	case way.local, way.ownDC:
		return at.dc == ""
	}
	return true
}

var answerWays = []answerWay{
	{name: "live page", open: livePage("/ui/nodes?live")}, // first, because it pauses before it begins to wait
	{name: "live page after a login", loggedIn: true, needsToken: true, open: afterLogin(livePage("/ui/nodes?live"))},
	{name: "watch of a service", open: watched(watches.Query{Type: "service", Service: "db"})},
	{name: "plain", open: repeated("/v1/health/service/db", "")},
	{name: "stale", open: repeated("/v1/catalog/nodes?stale", "")},
	{name: "waiting for a list", open: waiting("/v1/catalog/service/db", 1)},
	{name: "waiting for a key", open: waiting("/v1/kv/vault", 1)},
	{name: "waiting for a node", open: waiting("/v1/catalog/node/vault?stale", 1)},
	{name: "shared", open: waiting("/v1/kv/vault-large?recurse", 3)},
	{name: "parked at a view", open: waiting("/v1/health/service/db", 1)},
	{name: "cached view", open: repeated("/v1/health/service/db?cached", "")},
	{name: "cached", open: repeated("/v1/catalog/service/db?cached", "")},
	{name: "cached with max-age", open: repeated("/v1/health/service/db?cached&near=_agent", "max-age=3600")},
	{name: "cached and waiting", open: waiting("/v1/catalog/service/db?cached", 1)},
	{name: "query", query: true, open: repeated("/v1/query/db/execute", "")},
	{name: "cached query", query: true, open: repeated("/v1/query/db/execute?cached", "")},
	{name: "cached query with max-age", query: true, open: repeated("/v1/query/db/execute?cached&limit=8", "max-age=3600")},
	{name: "cached query with stale-if-error", query: true, open: repeated("/v1/query/db/execute?cached&limit=9", "max-age=0, stale-if-error=3600")},
	{name: "cached failover", query: true, failover: true, open: repeated("/v1/query/failover/execute?cached", "")},
	{name: "DNS service", dns: true, open: resolved("db.service", dns.TypeSRV)},
	{name: "DNS node", dns: true, open: resolved("vault.node", dns.TypeA)},
	{name: "DNS query", dns: true, query: true, open: resolved("db.query", dns.TypeSRV)},
	{name: "waiting for events", local: true, open: waiting("/v1/event/list", 1)},
	{name: "waiting for a service of the agent", local: true, open: waiting("/v1/agent/service/vault", 1)},
	{name: "waiting for a certificate", local: true, eastOnly: true, open: waiting("/v1/agent/connect/ca/leaf/vault", 1)},
	{name: "stream of the log", local: true, open: endless("/v1/agent/monitor")},
	{name: "stream of the metrics", local: true, open: endless("/v1/agent/metrics/stream")},
}

// moreAnswerWays use the same mechanisms as answerWays, on other routes.
var moreAnswerWays = []answerWay{
	{name: "page after a login", loggedIn: true, needsToken: true, open: afterLogin(repeated("/ui/keys", ""))},
	{name: "watch of a key", open: watched(watches.Query{Type: "key", Key: "vault"})},
	{name: "watch of a prefix", open: watched(watches.Query{Type: "keyprefix", Prefix: "v"})},
	{name: "watch of the services", open: watched(watches.Query{Type: "services"})},
	{name: "watch of the nodes", open: watched(watches.Query{Type: "nodes"})},
	{name: "watch of checks", open: watched(watches.Query{Type: "checks", Service: "db"})},
	{name: "watch of events", local: true, open: watched(watches.Query{Type: "event"})},
	{name: "watch of a service of the agent", local: true, open: watched(watches.Query{Type: "agent_service", ServiceID: "vault"})},
	{name: "waiting for the names of keys", open: waiting("/v1/kv/v?keys", 1)},
	{name: "waiting, consistent and shared", open: waiting("/v1/kv/vault-large?consistent", 2)},
	{name: "waiting for the services of a node", open: waiting("/v1/catalog/node-services/vault", 1)},
	{name: "waiting for the checks of a node", open: waiting("/v1/health/node/vault", 1)},
	{name: "waiting for sessions", open: waiting("/v1/session/list", 1)},
	{name: "waiting for a role", needsToken: true, open: waiting("/v1/acl/role/name/vault", 1)},
	{name: "waiting with a filter", open: waiting("/v1/health/service/db?filter=Service.Port==1", 1)},
	{name: "cached services", open: repeated("/v1/catalog/services?cached", "")},
	{name: "DNS reverse", dns: true, ownDC: true, open: resolved("1.0.0.10.in-addr.arpa.", dns.TypePTR)},
}

// asker sends the requests of one caller to one place, until ctx ends.
type asker struct {
	ctx     context.Context
	client  *http.Client
	at      askedAt
	token   string
	logouts *[]func() error // afterLogin adds the way to end its session
}

var (
	errStillShown   = errors.New("the answer still has what the right has permitted")
	errStillWaiting = errors.New("the request goes on")
)

func (a asker) send(path, cacheControl string, params url.Values) (*http.Response, error) {
	req, err := http.NewRequestWithContext(a.ctx, http.MethodGet, "http://"+a.at.agent.Addr(harness.HTTPPort)+path, nil)
	if err != nil {
		return nil, err
	}
	query := req.URL.Query()
	for name := range params {
		query.Set(name, params.Get(name))
	}
	if a.at.dc != "" {
		query.Set("dc", a.at.dc)
	}
	req.URL.RawQuery = query.Encode()
	req.Header.Set("X-Consul-Token", a.token)
	req.Header.Set("Cache-Control", cacheControl)
	return a.client.Do(req)
}

// get returns whether an answer has the word "vault". Failures that are not refusals are errors.
func (a asker) get(path, cacheControl string, params url.Values) (shown bool, h http.Header, err error) {
	resp, err := a.send(path, cacheControl, params)
	if err != nil {
		return false, nil, err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	switch resp.StatusCode {
	case http.StatusOK:
		return strings.Contains(string(body), "vault"), resp.Header, err
	case http.StatusForbidden, http.StatusNotFound:
		return false, resp.Header, err
	}
	return false, nil, fmt.Errorf("status %d: %.200s", resp.StatusCode, body)
}

func wantShown(shown bool, err error) error {
	if err == nil && !shown {
		return errors.New("the answer lacks what the right permits")
	}
	return err
}

func wantHidden(shown bool, err error) error {
	if err == nil && shown {
		return errStillShown
	}
	return err
}

// wait begins a blocking query for what never changes. The channel gets nil if its answer lacks the word "vault".
func (a asker) wait(path string) (<-chan error, error) {
	shown, h, err := a.get(path, "", nil)
	if err := wantShown(shown, err); err != nil {
		return nil, err
	}
	params := url.Values{"wait": {"10m"}, "index": {h.Get("X-Consul-Index")}}
	if hash := h.Get("X-Consul-ContentHash"); hash != "" {
		params = url.Values{"wait": {"10m"}, "hash": {hash}}
	}
	done := make(chan error, 1)
	go func() {
		shown, _, err := a.get(path, "", params)
		done <- wantHidden(shown, err)
	}()
	return done, nil
}

// allDone returns a function that returns nil once each channel has got nil.
func allDone(all ...<-chan error) func() error {
	var failure error
	return func() error {
		for failure == nil && len(all) > 0 {
			select {
			case failure = <-all[0]:
				all = all[1:]
			default:
				return errStillWaiting
			}
		}
		return failure
	}
}

func repeated(path, cacheControl string) func(asker) (func() error, error) {
	return func(a asker) (func() error, error) {
		get := func() (bool, error) {
			shown, _, err := a.get(path, cacheControl, nil)
			return shown, err
		}
		return func() error { return wantHidden(get()) }, wantShown(get())
	}
}

func waiting(path string, callers int) func(asker) (func() error, error) {
	return func(a asker) (_ func() error, err error) {
		all := make([]<-chan error, callers)
		for i := range all {
			if all[i], err = a.wait(path); err != nil {
				return nil, err
			}
		}
		return allDone(all...), nil
	}
}

func endless(path string) func(asker) (func() error, error) {
	return func(a asker) (func() error, error) {
		resp, err := a.send(path, "", nil)
		if err != nil {
			return nil, err
		}
		done := make(chan error, 1)
		go func() {
			defer resp.Body.Close()
			_, err := io.Copy(io.Discard, resp.Body)
			done <- err
		}()
		return allDone(done), wantShown(resp.StatusCode == http.StatusOK, nil)
	}
}

// livePage follows a page. A visitor who has not logged in has the agent's default token.
func livePage(path string) func(asker) (func() error, error) {
	return func(a asker) (func() error, error) {
		resp, err := a.send(path, "", nil)
		if err != nil {
			return nil, err
		}
		lines := bufio.NewScanner(resp.Body)
		lines.Buffer(nil, 1<<20)
		var shown atomic.Bool
		next := func() bool {
			for lines.Scan() {
				if lines.Text() == "event: message" && lines.Scan() { // the next line has the content of the page
					shown.Store(strings.Contains(lines.Text(), "nodes/vault"))
					return true
				}
			}
			return false
		}
		if !next() || !shown.Load() {
			resp.Body.Close()
			return nil, wantShown(false, lines.Err())
		}
		go func() {
			defer resp.Body.Close()
			for next() {
			}
		}()
		return func() error { return wantHidden(shown.Load(), nil) }, nil
	}
}

var formToken = regexp.MustCompile(`name="form_token" value="(\w+)"`)

// afterLogin logs in to the pages with the token, and then opens an answer with only the cookie.
func afterLogin(open func(asker) (func() error, error)) func(asker) (func() error, error) {
	return func(a asker) (func() error, error) {
		jar, _ := cookiejar.New(nil)
		a.client = &http.Client{Transport: a.client.Transport, Jar: jar}
		page, err := a.submit("/ui/access", url.Values{"token": {a.token}})
		if err != nil {
			return nil, err
		}
		form := formToken.FindStringSubmatch(page)
		if form == nil {
			return nil, errors.New("the page has no form to log out")
		}
		a.token = ""
		*a.logouts = append(*a.logouts, func() error {
			_, err := a.submit("/ui/access/logout", url.Values{"form_token": {form[1]}})
			return err
		})
		return open(a)
	}
}

// submit sends a form, and returns the page that follows.
func (a asker) submit(path string, form url.Values) (string, error) {
	resp, err := a.client.PostForm("http://"+a.at.agent.Addr(harness.HTTPPort)+path, form)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return "", fmt.Errorf("%s: status %d", path, resp.StatusCode)
	}
	page, err := io.ReadAll(resp.Body)
	return string(page), err
}

// watched runs the loop that the command "watch" and the watches of an agent share. The answer has ended when the handler has got
// data without the word "vault", or when the query is refused.
func watched(q watches.Query) func(asker) (func() error, error) {
	return func(a asker) (func() error, error) {
		client, err := api.NewClient(&api.Config{Address: a.at.agent.Addr(harness.HTTPPort), HttpClient: a.client, Datacenter: a.at.dc, Token: a.token})
		if err != nil {
			return nil, err
		}
		ctx, cancel := context.WithCancelCause(a.ctx)
		loop := watches.NewLoop(q, client, func(err error, _ time.Duration) { cancel(err) })
		shown := make(chan struct{})
		show := sync.OnceFunc(func() { close(shown) })
		errHidden := wantShown(false, nil)
		go loop.Run(ctx, func(_ watches.Version, data []byte) error {
			if strings.Contains(string(data), "vault") {
				show()
			} else {
				cancel(errHidden)
			}
			return nil
		})
		select {
		case <-shown:
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
		return func() error {
			err := context.Cause(ctx)
			status, _ := errors.AsType[api.StatusError](err)
			if err == errHidden || status.Code == http.StatusForbidden || status.Code == http.StatusNotFound {
				return nil
			}
			return wantHidden(true, err)
		}, nil
	}
}

func resolved(name string, qtype uint16) func(asker) (func() error, error) {
	return func(a asker) (func() error, error) {
		get := func() (bool, error) {
			q := new(dns.Msg).SetQuestion(strings.TrimSuffix(name+"."+a.at.dc, ".")+".consul.", qtype)
			if dns.IsFqdn(name) {
				q.SetQuestion(name, qtype)
			}
			m, _, err := new(dns.Client).ExchangeContext(a.ctx, q, a.at.agent.Addr("8600"))
			if err != nil {
				return false, err
			}
			return strings.Contains(fmt.Sprint(m.Answer), "vault"), nil
		}
		return func() error { return wantHidden(get()) }, wantShown(get())
	}
}
