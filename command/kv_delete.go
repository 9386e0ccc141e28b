package command

import (
	"flag"

	"github.com/hashicorp/consul/api"
)

var kvDeleteCommand = &command{
	name:     "kv delete",
	args:     "KEY_OR_PREFIX",
	synopsis: "Delete keys",
	about:    "Deletes a key or, with -recurse, all keys that begin with a prefix. An empty prefix deletes all keys. It is not an error if the key does not exist.",
	example:  "kv delete redis/config/connections\nkv delete -recurse redis/\nkv delete -cas -modify-index=844 redis/config/connections",
	reaches:  theServers,
	names:    nameSources{"1": keyNames},
	takes:    atMost(1, "1"),
	define: func(fs *flag.FlagSet) action {
		o := &kvDeleteOptions{}
		fs.BoolVar(&o.recurse, "recurse", false, "Delete all keys that begin with the prefix.")
		fs.BoolVar(&o.cas, "cas", false, "Delete only if the key has not changed since -modify-index.")
		fs.Uint64Var(&o.modifyIndex, "modify-index", 0, "`index` of the key's last change that you know, for -cas. kv get -detailed prints it as ModifyIndex.")
		return o.run
	},
}

type kvDeleteOptions struct {
	recurse, cas bool
	modifyIndex  uint64
}

func (o *kvDeleteOptions) run(in *invocation) int {
	key := kvKey(in.fs.Arg(0))
	switch {
	case key == "" && !o.recurse:
		return in.misuse("Error! Missing KEY argument")
	case o.recurse && o.cas:
		return in.fail("Error! Cannot specify both -cas and -recurse")
	case o.cas && o.modifyIndex == 0:
		return in.fail("Error! -cas needs a -modify-index greater than 0")
	case in.given("modify-index") && !o.cas:
		return in.fail("Error! Cannot specify -modify-index without -cas")
	}
	done, err := o.remove(in.api(), key)
	key = clean(key)
	switch {
	case err != nil && o.recurse:
		return in.fail("Error! Did not delete prefix %s: %s", key, err)
	case err != nil && o.cas:
		return in.fail("Error! Did not delete key %s: %s", key, err)
	case err != nil:
		return in.fail("Error deleting key %s: %s", key, err)
	case !done:
		return in.fail("Error! Did not delete key %s: CAS failed", key)
	case o.recurse:
		return in.print("Success! Deleted keys with prefix: " + key)
	}
	return in.print("Success! Deleted key: " + key)
}

// remove deletes the key, or all keys that begin with it. It returns false if the key has changed.
func (o *kvDeleteOptions) remove(c *httpClient, key string) (done bool, err error) {
	kv, verb := c.KV(), api.KVDelete
	switch {
	case o.recurse:
		verb = api.KVDeleteTree
	case o.cas:
		verb = api.KVDeleteCAS
	}
	switch {
	case !pathNames(key):
		_, err = c.inTransaction(&api.KVTxnOp{Verb: verb, Key: key, Index: o.modifyIndex}, nil)
	case o.recurse:
		_, err = kv.DeleteTree(key, nil)
	case o.cas:
		done, _, err = kv.DeleteCAS(&api.KVPair{Key: key, ModifyIndex: o.modifyIndex}, nil)
		return done, err
	default:
		_, err = kv.Delete(key, nil)
	}
	return err == nil, err
}
