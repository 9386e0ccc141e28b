package main

import (
	"cmp"
	"fmt"
)

// An agent has several ways to answer a read. Each has a row here, whose floor is a request that asks for the same, or for
// less, and cannot take that way.

// savingAim is the highest ratio at which a second way is worth its code: it saves a third.
const savingAim = 2.0 / 3

const listPath = "/v1/catalog/service/waited"

// reads measures what each way saves.
func reads(dir, bin, key string) ([]row, error) {
	rows, err := polls(dir, bin, key)
	if err != nil {
		return nil, err
	}
	for _, way := range []struct {
		what, unit string
		waiters    waiters
		floor      func(caller int) string
		figure     func(waitCost) float64
	}{{
		"views: a change of one of 1000 instances that a client agent waits for; floor: with ?leader (CPU of the server)", "µs",
		waiters{1, 1000, 50, same(waitedPath + "?")}, same(waitedPath + "?leader&"), func(c waitCost) float64 { return c.server },
	}, {
		fmt.Sprintf("parked connections: %d callers wait for a service; floor: with whole URLs, as for a proxy (memory of both agents)", callers), "MiB",
		waiters{callers, 1, 1, same(waitedPath + "?")}, same("http://x" + waitedPath + "?"), func(c waitCost) float64 { return c.memory },
	}, {
		"shared answers: a change of a list of 200 instances that 500 callers wait for; floor: each has another token (CPU of both agents)", "ms",
		waiters{500, 200, 1, same(listPath + "?")}, func(i int) string { return fmt.Sprintf("%s?token=%d&", listPath, i) },
		func(c waitCost) float64 { return c.both / 1e3 },
	}} {
		with, err := way.waiters.measure(dir, bin, key)
		if err != nil {
			return nil, err
		}
		way.waiters.target = way.floor
		without, err := way.waiters.measure(dir, bin, key)
		if err != nil {
			return nil, err
		}
		value, floor := way.figure(with), way.figure(without)
		rows = append(rows, row{way.what, way.unit, value, floor, value / floor, savingAim})
	}
	return rows, nil
}

// polls measures the ways for reads that do not wait. Their answers are too small to be shared.
func polls(dir, bin, key string) (rows []row, err error) {
	both, err := startPair(dir, bin, key)
	if err != nil {
		return nil, err
	}
	defer both[0].Kill()
	defer both[1].Kill()
	if err := registerAll("waited", 40); err != nil {
		return nil, err
	}
	if _, err := waitedIndex(); err != nil {
		return nil, err
	}
	for _, way := range []struct{ what, ip, path, floor string }{
		{"?cached: a list of 40 instances at a client agent; floor: without ?cached", clientIP, listPath + "?cached", listPath},
		{"JSON from the server: health of 40 instances at a client agent; floor: their list without checks, which the agent encodes",
			clientIP, waitedPath, listPath},
		{"JSON that the server keeps: health of 40 instances at the server; floor: with ?near, which is encoded each time",
			serverIP, waitedPath, waitedPath + "?near=nobody"},
	} {
		var values, floors, ratios []float64
		for range rounds {
			value, err1 := cost(work{method: "GET", path: way.path}, way.ip+":8500", both)
			floor, err2 := cost(work{method: "GET", path: way.floor}, way.ip+":8500", both)
			if err := cmp.Or(err1, err2); err != nil {
				return nil, err
			}
			values, floors, ratios = append(values, value), append(floors, floor), append(ratios, value/floor)
		}
		rows = append(rows, row{way.what + " (CPU of both agents)", "µs", median(values), median(floors), median(ratios), savingAim})
	}
	return rows, nil
}
