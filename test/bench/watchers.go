package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

var keyWatchersScene = scene{name: "key-watchers", sizes: []int{10, 2000}, load: loadWatchedKeys, rows: []row{
	unwatched("of keys: put of another", ownKeys, writeOther),
	serverMemory.after(ownKeys.start),
	clientMemory.after(ownKeys.start),
	unwatched("of keys: put, delete of another", ownKeys, inTurn(writeNew, deleteNew)),
	unwatched("of keys: token create, delete", ownKeys, tokenComesAndGoes),
	unwatched("of keys: update of another policy", ownKeys, updatePolicy("dns")),
	unwatched("of keys: update of their policy", ownKeys, updatePolicy("team")),
	unwatched("of folders: put, delete of another", ownFolders, inTurn(writeNew, deleteNew)),
	unwatched("of missing keys: put of another", missingKeys, writeOther),
	watched("of one key: all wake", oneKey, writeWatched),
}}

var serviceWatchersScene = scene{name: "service-watchers", sizes: []int{10, 2000}, load: loadCatalog, rows: []row{
	unwatched("of health: check of another", ownServices, flip("node-1", "web")),
	serverMemory.after(ownServices.start),
	clientMemory.after(ownServices.start),
	unwatched("of health: another node comes, goes", ownServices, nodeComesAndGoes),
	unwatched("of health: token create, delete", ownServices, tokenComesAndGoes),
	unwatched("of health: update of their policy", ownServices, updatePolicy("team")),
	unwatched("of catalog service: another node comes, goes", ownCatalog, nodeComesAndGoes),
	unwatched("of nodes: another node comes, goes", ownNodes, nodeComesAndGoes),
	watched("of one service: all wake", oneService, flip("node-1", "db")),
}}

var ownTokensScene = scene{name: "watchers-with-own-tokens", sizes: []int{10, 2000}, load: loadTokensAndCatalog, rows: []row{
	watched("of one key: all wake", oneKey, writeWatched),
	unwatched("of one key: token create, delete", oneKey, tokenComesAndGoes),
	watched("of one service: all wake", oneService, flip("node-1", "db")),
}}

func loadTokensAndCatalog(c *cluster) error { return errors.Join(loadTokens(c), loadCatalog(c)) }

func loadWatchedKeys(c *cluster) error {
	return c.transact(kvOps("set", c.size, func(i int) string { return fmt.Sprintf("app/watched/%d/key", i) }))
}

// A watch is a blocking query at the client agent. It has as many watchers as the scene's size. If the scene has loaded tokens, each
// watcher has its own.
type watch struct {
	path   string // ends with ? or &. A # stands for the watcher's number.
	status int    // 0 means 200
	alone  bool   // one watcher
}

var (
	oneKey      = watch{path: "/v1/kv/app/ready?"}
	ownKeys     = watch{path: "/v1/kv/app/watched/#/key?"}
	ownFolders  = watch{path: "/v1/kv/app/watched/#/?recurse&"}
	missingKeys = watch{path: "/v1/kv/app/missing/#?", status: 404}
	oneService  = watch{path: "/v1/health/service/db?"}
	ownServices = watch{path: "/v1/health/service/svc-#?"}
	ownCatalog  = watch{path: "/v1/catalog/service/svc-#?"}
	ownNodes    = watch{path: "/v1/catalog/node/node-#?"}
)

// watchers are the running loops of a watch.
type watchers struct {
	watch   watch
	count   int64
	cancel  context.CancelFunc
	done    sync.WaitGroup
	answers atomic.Int64 // with a new index
	failure atomic.Pointer[error]
}

// start replaces the cluster's watchers with those of this watch.
func (query watch) start(c *cluster) error {
	if c.watchers != nil && c.watchers.watch == query {
		return nil
	}
	c.watchers.stop()
	ctx, cancel := context.WithCancel(context.Background())
	w := &watchers{watch: query, count: int64(c.size), cancel: cancel}
	if query.alone {
		w.count = 1
	}
	c.watchers = w
	for i := range int(w.count) {
		r := request{path: strings.ReplaceAll(query.path, "#", strconv.Itoa(i)), status: query.status}
		if c.hasTokens {
			r.token = secret(loaded + i)
		}
		w.done.Go(func() { w.loop(ctx, c, r) })
		if err := w.await(int64(i - 100)); err != nil { // they do not all connect at once
			return err
		}
	}
	return w.awaitParked(c, w.count)
}

func (w *watchers) loop(ctx context.Context, c *cluster, r request) {
	for path, index := r.path, ""; ; {
		reply, err := c.doContext(ctx, r)
		if err != nil {
			w.failure.Store(&err)
			return
		}
		if reply.index != index {
			w.answers.Add(1)
		}
		index = reply.index
		r.path = path + "wait=10m&index=" + index
	}
}

func (w *watchers) await(answers int64) error {
	for end := time.Now().Add(patience); w.answers.Load() < answers; time.Sleep(2 * time.Millisecond) {
		if err := w.failure.Load(); err != nil {
			return *err
		}
		if time.Now().After(end) {
			return errors.New("watchers have not been answered")
		}
	}
	return nil
}

// awaitParked waits for the answers, and then until the next queries block. Lictor delays those of a large group by up to a second.
func (w *watchers) awaitParked(c *cluster, answers int64) error {
	err := w.await(answers)
	time.Sleep(min(time.Duration(w.count)*time.Millisecond, 1200*time.Millisecond)) // real time: that delay
	c.settle()
	return err
}

func (w *watchers) stop() {
	if w != nil {
		w.cancel()
		w.done.Wait()
	}
}

// watched is a row for a change that all watchers must learn of.
func watched(name string, query watch, change op) row {
	return row{name: name, start: query.start, serial: true, most: 10, op: func(c *cluster, i int) error {
		want := c.watchers.answers.Load() + c.watchers.count
		if err := change(c, i); err != nil {
			return err
		}
		return c.watchers.awaitParked(c, want)
	}}
}

// unwatched is a row for a change that concerns no watcher. Each change waits for the wake-ups that it wastes, or they would merge.
func unwatched(name string, query watch, change op) row {
	return row{name: name, start: query.start, serial: true, most: 15, op: func(c *cluster, i int) error {
		err := change(c, i)
		c.settle()
		if failure := c.watchers.failure.Load(); failure != nil {
			return *failure
		}
		return err
	}}
}
