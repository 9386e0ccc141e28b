package main

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
)

var kvScene = scene{name: "kv", sizes: []int{100, 50_000}, load: loadKeys, rows: slices.Concat([]row{
	serverMemory,
	{name: "get", items: one, op: readKey(plain)},
	{name: "get, one caller", op: readKey(plain), serial: true, smallOnly: true},
	{name: "get, gzip", op: readKey(gzipped), smallOnly: true},
	{name: "get, new connection", op: readKey(newConn), smallOnly: true},
	{name: "get, HTTP/2", op: readKey(http2), smallOnly: true},
	{name: "get, new HTTPS connection", op: readKey(newHTTPS), smallOnly: true},
	{name: "get at the server", smallOnly: true, op: each(func(c *cluster, i int) request {
		return request{agent: c.server(), path: "/v1/kv/" + c.key(i)}
	})},
	{name: "get, missing", op: call(request{path: "/v1/kv/app/none", status: 404})},
	{name: "get of 400 kB", op: get("/v1/kv/app/large"), serial: true, smallOnly: true},
	{name: "get of 400 kB ?raw", op: get("/v1/kv/app/large?raw"), serial: true, smallOnly: true},
	{name: "?recurse, 10 keys", items: exactly(10), op: get("/v1/kv/app/few/?recurse")},
	{name: "?recurse, all", items: all, op: get("/v1/kv/app/data/?recurse")},
	{name: "?recurse, all, gzip", items: all, op: call(request{via: gzipped, path: "/v1/kv/app/data/?recurse"})},
	{name: "?keys, all", items: all, op: get("/v1/kv/app/data/?keys")},
	{name: "?keys&separator, 10 folders", items: exactly(10), op: get("/v1/kv/app/data/?keys&separator=/")},
	{name: "put", op: writeKey},
	{name: "put, same value", op: call(put("/v1/kv/app/few/1", value))},
	{name: "put of 400 kB", op: writeLarge, serial: true, smallOnly: true},
	{name: "get, put ?cas", op: compareAndSet, serial: true},
	{name: "delete", prepare: writeNew, op: deleteNew},
	{
		name: "delete-tree of a tenth", most: 4, bulk: true,
		prepare: func(c *cluster, i int) error {
			return c.transact(kvOps("set", c.size/10, func(k int) string { return fmt.Sprintf("app/tree/%d/%d", i, k) }))
		},
		op: each(func(_ *cluster, i int) request { return deleteKeys(fmt.Sprintf("app/tree/%d/?recurse", i)) }),
	},
	{name: "txn of 32 writes", items: exactly(32), op: writeTxn},
	{name: "txn of 32 reads", items: exactly(32), op: each(func(c *cluster, _ int) request {
		return put("/v1/txn", kvOps("get", 32, c.key))
	})},
	{name: "txn get-tree, 10 keys", items: exactly(10), op: call(put("/v1/txn", []object{kvOp("get-tree", "app/few/")}))},
	{name: "CLI version", op: command(appToken, "version"), smallOnly: true},
	{name: "CLI members", items: exactly(3), op: command(appToken, "members"), smallOnly: true},
	{name: "CLI kv get", op: command(appToken, "kv", "get", "app/few/1"), smallOnly: true},
	{name: "CLI kv put", op: command(appToken, "kv", "put", "app/other", "1"), smallOnly: true},
	{name: "CLI kv export", items: all, op: command(appToken, "kv", "export", "app/data/")},
	{
		name: "CLI kv import, 100 keys", most: 1, smallOnly: true,
		prepare: call(deleteKeys("app/imported/?recurse")), op: command(appToken, "kv", "import", "@keys.json"),
	},
}, lastRows("/v1/kv/app/few/1"), []row{
	{name: "CLI snapshot save", bulk: true, op: command(managementToken, "snapshot", "save", "saved.snap")},
})}

var (
	value      = bytes.Repeat([]byte("0123456789"), 10)
	largeValue = bytes.Repeat(value, 4000)
)

func changing(i int) []byte { return fmt.Append(value[:90:90], 1e9+i) }

// transact runs any number of operations, in transactions at the server.
func (c *cluster) transact(ops []object) error {
	const opsInTxn = 60
	batches := slices.Collect(slices.Chunk(ops, opsInTxn))
	return inParallel(len(batches), 4, func(i int) error {
		r := manage(put("/v1/txn", batches[i]))
		r.agent = c.server()
		return c.send(r)
	})
}

func kvOp(verb, key string) object {
	return object{"KV": object{"Verb": verb, "Key": key, "Value": value}}
}

func kvOps(verb string, n int, key func(i int) string) (ops []object) {
	for i := range n {
		ops = append(ops, kvOp(verb, key(i)))
	}
	return ops
}

// key returns the name of one of the scene's keys. They are in ten folders.
func (c *cluster) key(i int) string { return fmt.Sprintf("app/data/%d/key-%d", i%c.size%10, i%c.size) }

func loadKeys(c *cluster) error {
	few := kvOps("set", 10, func(i int) string { return fmt.Sprint("app/few/", i) })
	if err := c.transact(append(kvOps("set", c.size, c.key), few...)); err != nil {
		return err
	}
	var exported []object
	for i := range 100 {
		exported = append(exported, object{"key": fmt.Sprint("app/imported/", i), "value": value})
	}
	if err := os.WriteFile(filepath.Join(c.dir, "keys.json"), toJSON(exported), 0o600); err != nil {
		return err
	}
	return c.send(put("/v1/kv/app/large", largeValue))
}

func readKey(v via) op {
	return each(func(c *cluster, i int) request { return request{via: v, path: "/v1/kv/" + c.key(i)} })
}

func deleteKeys(path string) request { return request{method: "DELETE", path: "/v1/kv/" + path} }

func compareAndSet(c *cluster, i int) error {
	var entries []struct{ ModifyIndex uint64 }
	if err := c.decode(request{path: "/v1/kv/" + c.key(i)}, &entries); err != nil {
		return err
	}
	return c.send(put(fmt.Sprintf("/v1/kv/%s?cas=%d", c.key(i), entries[0].ModifyIndex), changing(i)))
}

var (
	writeKey     = each(func(c *cluster, i int) request { return put("/v1/kv/"+c.key(i), changing(i)) })
	writeLarge   = each(func(_ *cluster, i int) request { return put("/v1/kv/app/large", append(changing(i), largeValue...)) })
	writeOther   = each(func(_ *cluster, i int) request { return put("/v1/kv/app/other", changing(i)) })
	writeWatched = each(func(_ *cluster, i int) request { return put("/v1/kv/app/ready", changing(i)) })
	writeNew     = each(func(_ *cluster, i int) request { return put(fmt.Sprint("/v1/kv/app/new/", i), value) })
	deleteNew    = each(func(_ *cluster, i int) request { return deleteKeys(fmt.Sprint("app/new/", i)) })
	writeTxn     = each(func(c *cluster, i int) request {
		var ops []object
		for k := range 32 {
			ops = append(ops, object{"KV": object{"Verb": "set", "Key": c.key(i*32 + k), "Value": changing(i)}})
		}
		return put("/v1/txn", ops)
	})
)
