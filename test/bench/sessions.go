package main

import (
	"fmt"
	"time"
)

var sessionsScene = scene{name: "sessions", sizes: []int{10, 5000}, load: loadSessions, rows: []row{
	serverMemory,
	{name: "renew", items: one, op: each(func(c *cluster, i int) request { return put("/v1/session/renew/"+c.session(i), nil) })},
	{name: "info", items: one, op: each(func(c *cluster, i int) request { return request{path: "/v1/session/info/" + c.session(i)} })},
	{name: "list", items: all, op: get("/v1/session/list")},
	{name: "create, destroy", op: sessionComesAndGoes},
	{name: "lock hand-over", op: handOver, serial: true},
}}

var sessionComesAndGoes = inTurn(createSession, each(destroySession))

func createSession(c *cluster, i int) error {
	return c.create(i, put("/v1/session/create", object{"Name": "job", "TTL": "1h", "LockDelay": "1ms"}))
}

func destroySession(c *cluster, i int) request { return put("/v1/session/destroy/"+c.recall(i), nil) }

// session returns the ID of one of the scene's sessions.
func (c *cluster) session(i int) string { return c.recall(loaded + i%c.size) }

// loadSessions creates sessions that hold a lock each.
func loadSessions(c *cluster) error {
	if err := inParallel(c.size, loaders, func(i int) error { return createSession(c, loaded+i) }); err != nil {
		return err
	}
	var locks []object
	for i := range c.size {
		locks = append(locks, object{"KV": object{"Verb": "lock", "Key": fmt.Sprint("app/locks/", i), "Session": c.session(i)}})
	}
	return c.transact(locks)
}

// handOver passes a lock to a session that waits for it.
func handOver(c *cluster, _ int) error {
	const lock = "/v1/kv/app/leader"
	first, second := c.session(0), c.session(1)
	if err := c.send(put(lock+"?acquire="+first, nil)); err != nil {
		return err
	}
	held, err := c.do(request{path: lock})
	if err != nil {
		return err
	}
	acquired := make(chan error, 1)
	go func() {
		acquired <- c.send(request{path: lock + "?index=" + held.index}, put(lock+"?acquire="+second, nil), put(lock+"?release="+second, nil))
	}()
	time.Sleep(2 * time.Millisecond) // real time: how long the second session waits
	if err := c.send(put(lock+"?release="+first, nil)); err != nil {
		return err
	}
	return <-acquired
}
