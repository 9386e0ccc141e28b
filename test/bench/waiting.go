package main

import (
	"bufio"
	"cmp"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync"
	"time"

	"lictor/test/harness/launch"
)

const waitedPath = "/v1/health/service/waited"

// callers is how many wait for one service at one client agent.
const callers = 8000

// waiting measures what callers cost that wait for a service to change, one server and
// the client agent that they ask.
func waiting(dir, bin, key string) ([]row, error) {
	got, err := waiters{callers: callers, instances: 1, changes: 1, target: same(waitedPath + "?")}.measure(dir, bin, key)
	return []row{
		{fmt.Sprintf("a change that %d callers wait for at one client agent, for each (CPU of the agent and its server)", callers),
			"µs", got.both / callers, 0, 0, 300},
		{fmt.Sprintf("resident memory of both while %d callers wait", callers), "MiB", got.memory, 0, 0, 200},
	}, err
}

// waiters are callers that wait at a client agent for a service to change.
type waiters struct {
	callers, instances int
	changes            int                     // in each round
	target             func(caller int) string // of the requests, up to the parameters wait and index
}

func same(target string) func(int) string { return func(int) string { return target } }

// waitCost is the CPU time of one change in µs, and the resident memory of both agents in MiB.
type waitCost struct{ server, both, memory float64 }

// measure starts a server and a client agent for these callers alone.
func (w waiters) measure(dir, bin, key string) (got waitCost, err error) {
	both, err := startPair(dir, bin, key)
	if err != nil {
		return got, err
	}
	defer both[0].Kill()
	defer both[1].Kill()
	if err := registerAll("waited", w.instances); err != nil {
		return got, err
	}
	index, err := waitedIndex()
	if err != nil {
		return got, err
	}
	answered := make(chan error, w.callers)
	var open sync.WaitGroup
	defer open.Wait()
	end := make(chan struct{})
	defer close(end)
	for i := range w.callers {
		conn, err := net.Dial("tcp", clientIP+":8500")
		if err != nil {
			return got, err
		}
		open.Go(func() { waitAgain(conn, w.target(i), index, answered, end) })
	}
	change := func() error {
		err := registerInstance("waited", 0, time.Now().UnixNano())
		for i := 0; i < w.callers && err == nil; i++ {
			select {
			case err = <-answered:
			case <-time.After(time.Minute):
				err = errors.New("some callers got no answer")
			}
		}
		return err
	}
	used := func() (ofServer, ofBoth time.Duration, err error) {
		if ofBoth, err = quiet(both); err == nil {
			ofServer, err = cpu(both[:1])
		}
		return ofServer, ofBoth, err
	}
	var ofServer, ofBoth []float64
	serverBefore, bothBefore, err := used()
	for range rounds {
		for i := 0; i < w.changes && err == nil; i++ {
			err = change()
		}
		serverAfter, bothAfter, errUsed := used()
		if err := cmp.Or(err, errUsed); err != nil {
			return got, err
		}
		ofServer = append(ofServer, float64((serverAfter-serverBefore).Microseconds())/float64(w.changes))
		ofBoth = append(ofBoth, float64((bothAfter-bothBefore).Microseconds())/float64(w.changes))
		serverBefore, bothBefore = serverAfter, bothAfter
	}
	got.server, got.both = median(ofServer), median(ofBoth)
	for _, cmd := range both {
		memory, err := settled(cmd.Pid)
		if err != nil {
			return got, err
		}
		got.memory += memory / (1 << 20)
	}
	return got, nil
}

// waitedIndex is the index of the service, once the client agent knows its server.
func waitedIndex() (string, error) {
	var index string
	err := within(time.Minute, func() error {
		resp, err := http.Get("http://" + clientIP + ":8500" + waitedPath)
		if err != nil {
			return err
		}
		resp.Body.Close()
		if resp.StatusCode != http.StatusOK {
			return errors.New("the client agent does not reach its server: " + resp.Status)
		}
		index = resp.Header.Get("X-Consul-Index")
		return nil
	})
	return index, err
}

// waitAgain asks for the next change of the service after index, and again after each
// answer, until end is closed. It says when there is an answer.
func waitAgain(conn net.Conn, target, index string, answered chan<- error, end <-chan struct{}) {
	go func() { <-end; conn.Close() }()
	answers := bufio.NewReaderSize(conn, 1<<10)
	for {
		_, err := fmt.Fprintf(conn, "GET %swait=10m&index=%s HTTP/1.1\r\nHost: x\r\nAccept-Encoding: gzip\r\n\r\n", target, index)
		var resp *http.Response
		if err == nil {
			resp, err = http.ReadResponse(answers, nil)
		}
		if err == nil && resp.StatusCode != http.StatusOK {
			text, _ := io.ReadAll(resp.Body) // there is an error to tell already
			err = fmt.Errorf("%s: %s", resp.Status, text)
		}
		if err == nil {
			_, err = io.Copy(io.Discard, resp.Body)
		}
		select {
		case <-end:
			return
		case answered <- err:
		}
		if err != nil {
			return
		}
		index = resp.Header.Get("X-Consul-Index")
	}
}

// quiet waits until processes have nothing to do, and returns the time they have used.
func quiet(processes []*launch.Process) (time.Duration, error) {
	const pause, idle = time.Second, 20 * time.Millisecond
	last, err := cpu(processes)
	for range 60 {
		time.Sleep(pause) // real time: the length of a measurement
		now, err := cpu(processes)
		if err != nil || now-last <= idle {
			return now, err
		}
		last = now
	}
	return last, err
}
