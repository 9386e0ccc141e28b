package command

import (
	"encoding/base64"
	"flag"
	"strings"

	"github.com/hashicorp/consul/api"

	"lictor/textfile"
)

var kvPutCommand = &command{
	name:       "kv put",
	dashedArgs: true,
	args:       "KEY [DATA]",
	synopsis:   "Set a key",
	about: "Writes DATA to a key. Without DATA, writes an empty value.\n" +
		"DATA may be @FILE for the content of a file, or - for standard input. Use one of these for secrets, because other users can see arguments in the process list. " +
		"Use - for data that begins with @.",
	example: "kv put redis/config/connections 5\nkv put redis/config.json @config.json\nkv put -cas -modify-index=844 redis/config/connections 6",
	reaches: theServers,
	names:   nameSources{"1": keyNames},
	takes:   anyNumber,
	define: func(fs *flag.FlagSet) action {
		o := &kvPutOptions{}
		fs.BoolVar(&o.acquire, "acquire", false, "Lock the key for -session.")
		fs.BoolVar(&o.release, "release", false, "Unlock the key, which -session must have locked.")
		fs.StringVar(&o.session, "session", "", "`id` of the session for -acquire and -release.")
		fs.BoolVar(&o.cas, "cas", false, "Write only if the key has not changed since -modify-index. Without -modify-index, write only if the key does not exist.")
		fs.Uint64Var(&o.modifyIndex, "modify-index", 0, "`index` of the key's last change that you know, for -cas. kv get -detailed prints it as ModifyIndex.")
		fs.Uint64Var(&o.flags, "flags", 0, "Store this `number` with the key. Your programs decide what it means.")
		fs.BoolVar(&o.base64, "base64", false, "Decode DATA from base64 before writing it.")
		return o.run
	},
}

type kvPutOptions struct {
	acquire, release, cas, base64 bool
	session                       string
	modifyIndex, flags            uint64
}

func (o *kvPutOptions) run(in *invocation) int {
	switch {
	case len(in.args) == 0 || kvKey(in.args[0]) == "":
		return in.misuse("Error! Missing KEY argument")
	case strings.HasPrefix(in.args[0], "//"):
		return in.fail("Error! A new key must not begin with a slash: %s", clean(kvKey(in.args[0])))
	case len(in.args) > 2:
		return in.misuse("%s", tooMany("1 or 2", in.args))
	case o.acquire && o.release, o.cas && (o.acquire || o.release):
		return in.fail("Error! Only one of -cas, -acquire and -release may be given")
	case (o.acquire || o.release) && o.session == "":
		return in.fail("Error! Missing -session (required with -acquire and -release)")
	case in.given("modify-index") && !o.cas:
		return in.fail("Error! Cannot specify -modify-index without -cas")
	}
	p := &api.KVPair{Key: kvKey(in.args[0]), Flags: o.flags, Session: o.session, ModifyIndex: o.modifyIndex}
	if len(in.args) == 2 {
		data, err := dataArgument(in, in.args[1])
		if err == nil && o.base64 {
			data, err = base64.StdEncoding.AppendDecode(nil, textfile.Decode(data)) // its error does not contain the data
		}
		if err != nil {
			return in.fail("Error! %s", err)
		}
		p.Value = data
	}
	verb, success, refusal := api.KVSet, "Data written to", ""
	switch {
	case o.cas && o.modifyIndex == 0:
		verb, refusal = api.KVCAS, "write to "+p.Key+": CAS performed with index=0 and key already exists."
	case o.cas:
		verb, refusal = api.KVCAS, "write to "+p.Key+": CAS failed"
	case o.acquire:
		verb, success, refusal = api.KVLock, "Lock acquired on", "acquire lock"
	case o.release:
		verb, success, refusal = api.KVUnlock, "Lock released on", "release lock"
	}
	switch done, err := in.api().writeKey(verb, p); {
	case err != nil && o.cas:
		return in.fail("Error! Did not write to %s: %s", p.Key, err)
	case err != nil:
		return in.fail("Error! Failed writing data: %s", err)
	case !done:
		return in.fail("Error! Did not %s", refusal)
	}
	return in.printf("Success! %s: %s", success, p.Key)
}
