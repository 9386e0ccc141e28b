package limits

import (
	"bytes"
	"errors"
	"fmt"
	"strings"
	"syscall"

	"lictor/test/harness"
)

// This file checks that what has passed a limit can be read, saved and restored.

// storedObject says how to read an object that a trial has stored.
type storedObject struct {
	api  entrance
	path string // below /v1/
	want string // a part of the response, which shows that the object is complete
}

func (o storedObject) read() error {
	response, err := o.api.ask("GET", "/v1/"+o.path, "")
	if err == nil && !bytes.Contains(response, []byte(o.want)) {
		err = fmt.Errorf("the response of %d bytes lacks %.60q", len(response), o.want)
	}
	if err != nil {
		return fmt.Errorf("read %.60s: %.300w", o.path, err)
	}
	return nil
}

// readBack returns trials that also read their object through the client, and note it for checkStoredData. Paths through a file store
// nothing.
func (c *cluster) readBack(trials paths, object func(n int) (path, want string)) paths {
	all := paths{}
	for name, send := range trials {
		all[name] = func(n int) error {
			if err := send(n); err != nil || strings.HasSuffix(name, inAFile) {
				return err
			}
			o := storedObject{api: entrance{agent: c.client}}
			if strings.HasSuffix(name, toOtherDatacenter) {
				o.api.dc = "dc2"
			}
			o.path, o.want = object(n)
			c.keep(o)
			return nil
		}
	}
	return all
}

// keep waits until an object can be read, and notes it for checkStoredData.
func (c *cluster) keep(o storedObject) {
	if err := o.await(); err != nil {
		c.t.Errorf("the input has passed, but: %v", err)
		return
	}
	c.stored = append(c.stored, o)
}

// await is read with patience: an agent sends its services to the servers in the background. It gives up at once after a refusal
// because of a size.
func (o storedObject) await() (err error) {
	harness.Poll("the object", func() error {
		if err = o.read(); err != nil && strings.Contains(err.Error(), "status 413") {
			return nil
		}
		return err
	})
	return err
}

// checkStoredData saves a snapshot of each datacenter, and replaces the data by that from before the trials. Then it restores the
// snapshot and reads all objects. The client restarts before that, so it has nothing in its caches, and must load its services from
// its data directory.
func (c *cluster) checkStoredData() {
	_, err := c.client.Stop(syscall.SIGTERM)
	harness.Must(c.t, errors.Join(err, c.client.Return()))
	for api, empty := range c.emptySnapshots {
		c.awaitWrites(api)
		harness.Must(c.t, api.send("PUT", "kv/saved", ""))
		snapshot := c.save(api)
		c.restore(api, empty)
		if api.send("GET", "kv/saved", "") == nil {
			c.t.Fatal("the restore of the empty snapshot has kept the data")
		}
		c.restore(api, snapshot)
	}
	for _, o := range c.stored {
		harness.Must(c.t, o.await())
	}
	c.t.Logf("%d objects", len(c.stored))
}

func (c *cluster) save(api entrance) []byte {
	snapshot, err := api.ask("GET", "/v1/snapshot", "")
	harness.Must(c.t, err)
	return snapshot
}

func (c *cluster) restore(api entrance, snapshot []byte) {
	harness.Must(c.t, api.send("PUT", "snapshot", string(snapshot)))
}
