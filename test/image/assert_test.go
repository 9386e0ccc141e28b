//go:build image && linux

package image

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"regexp"
	"strings"

	"lictor/test/harness"
)

// await is harness.Await, but ends the test at once if the container has ended.
func (c *container) await(what string, ok func() error) {
	c.t.Helper()
	harness.Await(c.t, c.name+": "+what, func() error {
		if !c.running() {
			c.t.Fatalf("%s has ended with status %d, while the test waited for %s", c.name, c.wait(), what)
		}
		return ok()
	})
}

// awaitText waits until read returns a text that matches all expressions.
func (c *container) awaitText(what string, read func() (string, error), exprs ...string) {
	c.t.Helper()
	c.await(what, func() error {
		text, err := read()
		for _, expr := range exprs {
			if err == nil && !regexp.MustCompile(expr).MatchString(text) {
				err = fmt.Errorf("no match for %s in\n%s", expr, text)
			}
		}
		return err
	})
}

func (c *container) awaitHealthy() {
	c.t.Helper()
	c.await("the health check", c.checkHealth)
}

func (c *container) awaitLog(expr string) {
	c.t.Helper()
	c.awaitText("the log", func() (string, error) { return c.log.String(), nil }, expr)
}

// awaitExec repeats a command in the container until it succeeds and its output matches.
func (c *container) awaitExec(command string, exprs ...string) {
	c.t.Helper()
	c.awaitText(command, func() (string, error) { return c.exec(strings.Fields(command)...) }, exprs...)
}

// wantExec runs a command in the container once.
func (c *container) wantExec(command, expr string) {
	c.t.Helper()
	out, err := c.exec(strings.Fields(command)...)
	harness.Must(c.t, err)
	harness.WantMatch(c.t, command, out, expr)
}

// awaitHTTP calls port 8500 from outside the container, as a published port does.
func (c *container) awaitHTTP(path string, exprs ...string) {
	c.t.Helper()
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: harness.Patience}
	c.awaitText(path, func() (string, error) {
		resp, err := client.Get("http://" + c.address() + ":8500" + path)
		if err != nil {
			return "", err
		}
		defer resp.Body.Close()
		body, err := io.ReadAll(resp.Body)
		return resp.Status + "\n" + string(body), err
	}, exprs...)
}

func (c *container) wantExit(status int, expr string) {
	c.t.Helper()
	if got := c.wait(); got != status {
		c.t.Errorf("the exit status of %s is %d, want %d", c.name, got, status)
	}
	harness.WantMatch(c.t, "the log", c.log.String(), expr)
}

// proc returns the path of a file of the container's process 1 in /proc.
func (c *container) proc(name string) string {
	return "/proc/" + readFile(c.t, c.bundle+"/pid") + "/" + name
}

// path returns the path under which the test sees a file of the running container.
func (c *container) path(inside string) string { return c.proc("root" + inside) }

func (c *container) wantOwner(owner string, paths ...string) {
	c.t.Helper()
	for _, path := range paths {
		if got := host(c.t, "stat", "-c", "%u:%g", c.path(path)); got != owner {
			c.t.Errorf("%s belongs to %s, want %s", path, got, owner)
		}
	}
}

func (c *container) wantNoFile(path string) {
	c.t.Helper()
	if _, err := os.Lstat(c.path(path)); !os.IsNotExist(err) {
		c.t.Errorf("%s should not exist (error: %v)", path, err)
	}
}

// wantRights checks every thread of every process in the container, because Linux keeps rights by thread.
func (c *container) wantRights(uid, gid int, capabilities uint64) {
	c.t.Helper()
	want := fmt.Sprintf(`(?s)Uid:(\t%d){4}\nGid:(\t%d){4}\n.*Groups:\s*(%[2]d)?\s*\n.*CapPrm:\t%016[3]x\nCapEff:\t%016[3]x`, uid, gid, capabilities)
	var pids []int
	harness.Must(c.t, json.Unmarshal([]byte(host(c.t, "runc", "ps", "--format=json", c.id)), &pids))
	for _, pid := range pids {
		dir := fmt.Sprintf("/proc/%d/task/", pid)
		threads, err := os.ReadDir(dir)
		harness.Must(c.t, err)
		for _, thread := range threads {
			if status := readFile(c.t, dir+thread.Name()+"/status"); !regexp.MustCompile(want).MatchString(status) {
				c.t.Fatalf("want %d:%d with the capabilities %#x, but a thread has\n%s", uid, gid, capabilities, status)
			}
		}
	}
}
