package main

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"sync"
	"time"
)

const waitedPath = "/v1/health/service/waited"

// callers is how many wait for one service at one client agent.
const callers = 8000

// waiting measures what callers cost that wait for a service to change, one server and
// the client agent that they ask.
func waiting(dir, bin, key string) ([]row, error) {
	both, err := startPair(dir, bin, key)
	if err != nil {
		return nil, err
	}
	defer stop(both[0])
	defer stop(both[1])

	change := func(round int) error {
		_, err := ask("PUT", "http://"+serverIP+":8500/v1/catalog/register", fmt.Sprintf(`{"Node": "waited", "Address": "10.0.0.1",
			"Service": {"Service": "waited", "Port": 80, "Meta": {"round": "%d"}}, "Check": {"Name": "alive", "Status": "passing", "ServiceID": "waited"}}`, round))
		return err
	}
	if err := change(0); err != nil {
		return nil, err
	}
	index, err := waitedIndex()
	if err != nil {
		return nil, err
	}
	answered := make(chan error, callers)
	var open sync.WaitGroup
	defer open.Wait()
	end := make(chan struct{})
	defer close(end)
	for range callers {
		conn, err := net.Dial("tcp", clientIP+":8500")
		if err != nil {
			return nil, err
		}
		open.Go(func() { waitAgain(conn, index, answered, end) })
	}
	all := func() error {
		for range callers {
			select {
			case err := <-answered:
				if err != nil {
					return err
				}
			case <-time.After(time.Minute):
				return errors.New("some callers got no answer")
			}
		}
		return nil
	}
	var costs []float64
	for round := range rounds {
		before, err := quiet(both)
		if err != nil {
			return nil, err
		}
		if err := change(round + 1); err != nil {
			return nil, err
		}
		if err := all(); err != nil {
			return nil, err
		}
		after, err := quiet(both)
		if err != nil {
			return nil, err
		}
		costs = append(costs, float64((after-before).Microseconds())/callers)
	}
	var memory [2]float64
	for i, cmd := range both {
		if memory[i], err = settled(cmd.Process.Pid); err != nil {
			return nil, err
		}
	}
	const mebi = 1 << 20
	fmt.Fprintf(os.Stderr, "%d callers wait: the server has %.1f MiB, the client agent %.1f MiB\n", callers, memory[0]/mebi, memory[1]/mebi)
	return []row{
		{fmt.Sprintf("a change that %d callers wait for at one client agent, for each (CPU of the agent and its server)", callers), "µs", median(costs), 0, 0, 300},
		{fmt.Sprintf("resident memory of both while %d callers wait", callers), "MiB", (memory[0] + memory[1]) / mebi, 0, 0, 200},
	}, nil
}

// waitedIndex is the index of the service, once the client agent knows its server.
func waitedIndex() (string, error) {
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(100 * time.Millisecond) {
		resp, err := http.Get("http://" + clientIP + ":8500" + waitedPath)
		if err != nil {
			return "", err
		}
		resp.Body.Close()
		switch {
		case resp.StatusCode == http.StatusOK:
			return resp.Header.Get("X-Consul-Index"), nil
		case time.Now().After(deadline):
			return "", errors.New("the client agent does not reach its server: " + resp.Status)
		}
	}
}

// waitAgain asks for the next change of the service after index, and again after each
// answer, until end is closed. It says when there is an answer.
func waitAgain(conn net.Conn, index string, answered chan<- error, end <-chan struct{}) {
	go func() { <-end; conn.Close() }()
	answers := bufio.NewReaderSize(conn, 1<<10)
	for {
		_, err := fmt.Fprintf(conn, "GET %s?wait=10m&index=%s HTTP/1.1\r\nHost: x\r\nAccept-Encoding: gzip\r\n\r\n", waitedPath, index)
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
func quiet(processes []*exec.Cmd) (time.Duration, error) {
	const pause, idle = time.Second, 20 * time.Millisecond
	last, err := cpu(processes)
	for range 60 {
		time.Sleep(pause)
		now, err := cpu(processes)
		if err != nil || now-last <= idle {
			return now, err
		}
		last = now
	}
	return last, err
}
