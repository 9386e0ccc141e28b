package data

import (
	"flag"

	"github.com/hashicorp/consul/api"

	"lictor/command/cli"
)

var kvDeleteCommand = &cli.Command{
	Name:    "kv delete",
	Args:    "KEY_OR_PREFIX",
	Summary: "Delete keys",
	About: "Deletes a key or, with -recurse, all keys that begin with a prefix. An empty prefix deletes all keys. " +
		"It is not an error if the key does not exist.",
	Details: "One leading slash is ignored. So -recurse / deletes all keys, and -recurse // only those that begin with a slash.",
	Example: "kv delete redis/config/connections\nkv delete -recurse redis/\nkv delete -cas -modify-index=844 redis/config/connections",
	Reaches: cli.TheServers,
	Names:   cli.NameSources{"1": cli.KeyNames},
	Takes:   cli.AtMost(1, "1"),
	Define: func(fs *flag.FlagSet) cli.Action {
		o := &kvDeleteOptions{}
		fs.BoolVar(&o.recurse, "recurse", false, "Delete all keys that begin with the prefix.")
		fs.BoolVar(&o.cas, "cas", false, "Delete only if the key has not changed since -modify-index.")
		fs.Uint64Var(&o.modifyIndex, "modify-index", 0,
			"The key's last known modify `index`, for -cas. kv get -detailed prints it as ModifyIndex.")
		return o.run
	},
}

type kvDeleteOptions struct {
	recurse, cas bool
	modifyIndex  uint64
}

func (o *kvDeleteOptions) run(in *cli.Invocation) int {
	key := kvKey(in.Flags.Arg(0))
	switch {
	case key == "" && !o.recurse:
		return in.Misuse("Error! Missing KEY argument")
	case o.recurse && o.cas:
		return in.Fail("Error! Cannot specify both -cas and -recurse")
	case o.cas && o.modifyIndex == 0:
		return in.Fail("Error! -cas needs a -modify-index greater than 0")
	case in.Given("modify-index") && !o.cas:
		return in.Fail("Error! Cannot specify -modify-index without -cas")
	}
	deleted, err := o.remove(in.API(), key)
	key = cli.Escape(key)
	switch {
	case err != nil && o.recurse:
		return in.Fail("Error! Did not delete prefix %s: %s", key, err)
	case err != nil && o.cas:
		return in.Fail("Error! Did not delete key %s: %s", key, err)
	case err != nil:
		return in.Fail("Error deleting key %s: %s", key, err)
	case !deleted:
		return in.Fail("Error! Did not delete key %s: CAS failed", key)
	case o.recurse:
		return in.Print("Success! Deleted keys with prefix: " + key)
	}
	return in.Print("Success! Deleted key: " + key)
}

// remove deletes the key, or all keys that begin with it. deleted is false after an error, and with -cas if the key has changed
// since -modify-index.
func (o *kvDeleteOptions) remove(c *cli.HTTPClient, key string) (deleted bool, err error) {
	kv := c.KV()
	verb := api.KVDelete
	switch {
	case o.recurse:
		verb = api.KVDeleteTree
	case o.cas:
		verb = api.KVDeleteCAS
	}
	switch {
	case !survivesInPath(key): // a URL cannot carry this key unchanged, but the body of a transaction can
		_, err = inTransaction(c, &api.KVTxnOp{Verb: verb, Key: key, Index: o.modifyIndex}, nil)
	case o.recurse:
		_, err = kv.DeleteTree(key, nil)
	case o.cas:
		deleted, _, err = kv.DeleteCAS(&api.KVPair{Key: key, ModifyIndex: o.modifyIndex}, nil)
		return deleted, err
	default:
		_, err = kv.Delete(key, nil)
	}
	return err == nil, err
}
