//go:build image && linux

package image

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"lictor/test/harness"
)

// container keeps its files, its host name and its address over restarts.
type container struct {
	t          *testing.T
	project    *project
	service    *service
	image      *image
	name, id   string // name is that of the service
	bundle     string // the folder for runc
	hostNumber int
	log        harness.Log

	// Set by start.
	runc   *exec.Cmd
	exited chan struct{}
	detach func()
}

// create is docker create. The container is killed and removed when the test ends.
func (p *project) create(name string, hostNumber int) *container {
	t := p.t
	c := &container{t: t, project: p, service: p.services[name], image: p.image,
		name: name, id: fmt.Sprintf("%012x", rand.Int64N(1<<48)), bundle: t.TempDir(), hostNumber: hostNumber}
	for _, dir := range []string{"/root", "/changes", "/work"} {
		harness.Must(t, os.Mkdir(c.bundle+dir, 0o755))
	}
	layers := fmt.Sprintf("lowerdir=%s,upperdir=%s/changes,workdir=%[2]s/work", c.image.root, c.bundle)
	harness.Must(t, syscall.Mount("overlay", c.bundle+"/root", "overlay", 0, layers))
	t.Cleanup(c.remove)
	spec, err := json.Marshal(c.spec())
	harness.Must(t, err)
	writeFile(t, c.bundle+"/config.json", string(spec))
	p.containers = append(p.containers, c)
	return c
}

func (c *container) remove() {
	if c.exited != nil {
		c.signal("KILL")
		c.wait()
	}
	harness.Must(c.t, syscall.Unmount(c.bundle+"/root", syscall.MNT_DETACH))
	if c.t.Failed() {
		lines := strings.SplitAfter(c.log.String(), "\n")
		c.t.Logf("---- log of %s (%s) ----\n%s", c.name, c.address(), strings.Join(lines[max(0, len(lines)-60):], ""))
	}
}

func (c *container) address() string  { return c.project.network.address(c.hostNumber) }
func (c *container) hostname() string { return cmp.Or(c.service.Hostname, c.id) }

// start returns when process 1 runs, or has ended.
func (c *container) start() {
	c.detach = c.project.network.attach(c.id, c.hostNumber, c.name, c.hostname(), c.service.ContainerName)
	pidFile := c.bundle + "/pid"
	os.Remove(pidFile)
	c.runc = exec.Command("runc", "run", "--bundle", c.bundle, "--pid-file", pidFile, c.id)
	c.runc.Stdout, c.runc.Stderr = &c.log, &c.log
	harness.Must(c.t, c.runc.Start())
	c.exited = make(chan struct{})
	go func() {
		c.runc.Wait()
		close(c.exited)
	}()
	harness.Await(c.t, c.name+" to start", func() error {
		if _, err := os.Stat(pidFile); err != nil && c.running() {
			return err
		}
		return nil
	})
}

func (c *container) running() bool {
	select {
	case <-c.exited:
		return false
	default:
		return true
	}
}

// signal is docker kill --signal. It does nothing if the container has ended.
func (c *container) signal(name string) { exec.Command("runc", "kill", c.id, name).Run() }

// wait is docker wait: it returns the exit status.
func (c *container) wait() int {
	c.t.Helper()
	select {
	case <-c.exited:
	case <-time.After(harness.Patience):
		c.t.Fatalf("%s does not end", c.name)
	}
	if c.detach != nil {
		c.detach()
		c.detach = nil
	}
	return c.runc.ProcessState.ExitCode()
}

func (c *container) stopSignal() string {
	return cmp.Or(c.service.StopSignal, c.image.config.StopSignal, "TERM")
}

// stop is docker stop: the stop signal, and SIGKILL after ten seconds.
func stop(containers ...*container) {
	for _, c := range containers {
		c.signal(c.stopSignal())
		defer time.AfterFunc(10*time.Second, func() { c.signal("KILL") }).Stop()
	}
	for _, c := range containers {
		if c.wait() == 128+int(syscall.SIGKILL) {
			c.t.Logf("%s did not stop in time, and was killed", c.name)
		}
	}
}

// exec is docker exec: the program gets the user and the variables of the container, but not its entry point.
func (c *container) exec(args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(c.t.Context(), harness.Patience)
	defer cancel()
	out, err := exec.CommandContext(ctx, "runc", append([]string{"exec", c.id}, args...)...).CombinedOutput()
	if err != nil {
		err = fmt.Errorf("%s: %s: %w\n%s", c.name, strings.Join(args, " "), err, out)
	}
	return string(out), err
}

// checkHealth runs the health check of the service once, if there is one.
func (c *container) checkHealth() (err error) {
	switch test := c.service.Healthcheck.Test; {
	case test == nil:
	case test[0] == "CMD":
		_, err = c.exec(test[1:]...)
	case test[0] == "CMD-SHELL":
		_, err = c.exec("/bin/sh", "-c", test[1])
	default:
		c.t.Fatalf("unknown kind of health check %q", test[0])
	}
	return err
}
