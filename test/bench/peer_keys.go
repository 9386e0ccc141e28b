package main

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"crypto/sha512"
	"encoding/json"
	"fmt"
	"io"
	"regexp"
	"strings"

	"golang.org/x/sync/errgroup"
)

// This file has the rows of the comparison for many keys. Each program gets a new cluster for them, and writes all keys in
// one turn, because a server does a part of its work for a write later.

func (c *comparison) measureKeys() error {
	if !c.wants("txn", "snapshot", "memory") {
		return nil
	}
	for _, program := range c.contenders {
		if err := c.measureKeysOf(program); err != nil {
			return fmt.Errorf("%s: %w", program.title, err)
		}
	}
	return nil
}

func (c *comparison) measureKeysOf(program *contender) error {
	cl, stop, err := program.start()
	if err != nil {
		return err
	}
	defer stop()
	txns := (c.keys + keysPerTxn - 1) / keysPerTxn
	used, err := cl.cpuDuring(func() error { return cl.writeKeys(txns) })
	if err != nil {
		return fmt.Errorf("txn: %w", err)
	}
	program.figures["txn"] = float64(used.Microseconds()) / float64(txns)
	if program.figures["memory"], err = cl.meanMemory(resident, cl.servers()...); err != nil {
		return err
	}
	progress("%s: txn: %.0f µs, memory: %.0f MiB", program.title, program.figures["txn"], program.figures["memory"])
	if c.wants("snapshot") {
		if program.figures["snapshot"], err = cl.snapshotCost(c.rounds, txns*keysPerTxn); err != nil {
			return fmt.Errorf("snapshot: %w", err)
		}
	}
	return cl.verifyKeys(txns)
}

// txnKey names a key of a transaction. keyPattern matches all such names.
func txnKey(txn, k int) string { return fmt.Sprintf("many/%06d/%02d", txn, k) }

var keyPattern = regexp.MustCompile(`many/\d{6}/\d\d`)

// txnValue returns 64 bytes that cannot be compressed.
func txnValue(key string) string {
	sum := sha512.Sum512([]byte(key))
	return string(sum[:])
}

// writeKeys sends the transactions to the leader, and returns when all servers have applied them.
func (c *cluster) writeKeys(txns int) error {
	var senders errgroup.Group
	for first := range writers {
		senders.Go(func() error {
			for txn := first; txn < txns; txn += writers {
				ops := make([]string, keysPerTxn)
				for k := range ops {
					key := txnKey(txn, k)
					ops[k] = fmt.Sprintf(`{"KV":{"Verb":"set","Key":%q,%s}}`, key, valueField(txnValue(key)))
				}
				err := expect("PUT", "http://"+c.leader+":8500/v1/txn", "["+strings.Join(ops, ",")+"]", `"Key":"many/`, keysPerTxn)
				if err != nil {
					return err
				}
			}
			return nil
		})
	}
	if err := senders.Wait(); err != nil {
		return err
	}
	return storeValue(c)
}

// verifyKeys reads the keys of every tenth transaction from a follower.
func (c *cluster) verifyKeys(txns int) error {
	for txn := 0; txn < txns; txn += 10 {
		prefix := strings.TrimSuffix(txnKey(txn, 0), "00")
		answer, err := askWith(keptAlive, "GET", "http://"+c.follower+":8500/v1/kv/"+prefix+"?recurse&stale", "")
		if err != nil {
			return err
		}
		var entries []struct {
			Key   string
			Value []byte
		}
		if err := json.Unmarshal(answer, &entries); err != nil {
			return err
		}
		if len(entries) != keysPerTxn {
			return fmt.Errorf("a follower has %d keys below %s, not %d", len(entries), prefix, keysPerTxn)
		}
		for _, e := range entries {
			if string(e.Value) != txnValue(e.Key) {
				return fmt.Errorf("a follower has a wrong value for %s", e.Key)
			}
		}
	}
	return nil
}

// snapshotCost returns the median processor time of all agents for a snapshot at the leader, in ms.
func (c *cluster) snapshotCost(rounds, keys int) (float64, error) {
	var costs []float64
	for range rounds {
		// A server may use its last snapshot again if nothing was written since.
		if err := storeValue(c); err != nil {
			return 0, err
		}
		var archive []byte
		used, err := c.cpuDuring(func() (err error) {
			archive, err = askWith(keptAlive, "GET", "http://"+c.leader+":8500/v1/snapshot", "")
			return err
		})
		if err != nil {
			return 0, err
		}
		found, err := keysInSnapshot(archive)
		if err != nil {
			return 0, err
		}
		if found != keys {
			return 0, fmt.Errorf("the snapshot has %d keys, not %d", found, keys)
		}
		costs = append(costs, float64(used.Milliseconds()))
	}
	return median(costs), nil
}

// keysInSnapshot counts the names of keys in the state of an archive.
func keysInSnapshot(archive []byte) (int, error) {
	unzipped, err := gzip.NewReader(bytes.NewReader(archive))
	if err != nil {
		return 0, err
	}
	for files := tar.NewReader(unzipped); ; {
		header, err := files.Next()
		if err != nil {
			return 0, fmt.Errorf("look for state.bin in the snapshot: %w", err)
		}
		if header.Name == "state.bin" {
			state, err := io.ReadAll(files)
			return len(keyPattern.FindAllIndex(state, -1)), err
		}
	}
}
