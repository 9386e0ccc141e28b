package data

import (
	"encoding/base64"
	"flag"
	"strings"

	"github.com/hashicorp/consul/api"

	"lictor/command/cli"
	"lictor/internal/text/textfile"
)

var kvPutCommand = &cli.Command{
	Name:       "kv put",
	DashedArgs: true,
	Args:       "KEY [DATA]",
	Summary:    "Set a key",
	About: "Writes DATA to a key. Without DATA, writes an empty value.\n" +
		"DATA can be @FILE to read a file, or - for standard input. Use one of these for secrets, because other users can " +
		"see arguments in the process list. Use - for data that begins with @.",
	Example: "kv put redis/config/connections 5\nkv put redis/config.json @config.json\nkv put -cas -modify-index=844 " +
		"redis/config/connections 6",
	Reaches: cli.TheServers,
	Names:   cli.NameSources{"1": cli.KeyNames},
	Takes:   cli.AnyNumber,
	Define: func(fs *flag.FlagSet) cli.Action {
		o := &kvPutOptions{}
		fs.BoolVar(&o.acquire, "acquire", false, "Lock the key for -session.")
		fs.BoolVar(&o.release, "release", false, "Unlock the key, which must be locked by -session.")
		fs.StringVar(&o.session, "session", "", "`id` of the session for -acquire and -release.")
		fs.BoolVar(&o.cas, "cas", false,
			"Write only if the key has not changed since -modify-index. Without -modify-index, write only if the key does not exist.")
		fs.Uint64Var(&o.modifyIndex, "modify-index", 0,
			"The key's last known modify `index`, for -cas. kv get -detailed prints it as ModifyIndex.")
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

func (o *kvPutOptions) run(in *cli.Invocation) int {
	switch {
	case len(in.Args) == 0 || kvKey(in.Args[0]) == "":
		return in.Misuse("Error! Missing KEY argument")
	case strings.HasPrefix(in.Args[0], "//"):
		return in.Fail("Error! A new key must not begin with a slash: %s", cli.Escape(kvKey(in.Args[0])))
	case len(in.Args) > 2:
		return in.Misuse("%s", cli.TooMany("1 or 2", in.Args))
	case o.acquire && o.release, o.cas && o.changesLock():
		return in.Fail("Error! Only one of -cas, -acquire and -release may be given")
	case o.changesLock() && o.session == "":
		return in.Fail("Error! Missing -session (required with -acquire and -release)")
	case in.Given("modify-index") && !o.cas:
		return in.Fail("Error! Cannot specify -modify-index without -cas")
	}
	p := &api.KVPair{Key: kvKey(in.Args[0]), Flags: o.flags, Session: o.session, ModifyIndex: o.modifyIndex}
	if len(in.Args) == 2 {
		data, err := cli.DataArgument(in, in.Args[1])
		if err == nil && o.base64 {
			data, err = base64.StdEncoding.AppendDecode(nil, textfile.Decode(data)) // its error does not contain the data
		}
		if err != nil {
			return in.Fail("Error! %s", err)
		}
		p.Value = data
	}
	written, err := writeKey(in.API(), o.verb(), p)
	switch {
	case err != nil && o.cas:
		return in.Fail("Error! Did not write to %s: %s", p.Key, err)
	case err != nil:
		return in.Fail("Error! Failed writing data: %s", err)
	case !written:
		return o.reportRefusal(in, p.Key)
	case o.acquire:
		return in.Printf("Success! Lock acquired on: %s", p.Key)
	case o.release:
		return in.Printf("Success! Lock released on: %s", p.Key)
	}
	return in.Printf("Success! Data written to: %s", p.Key)
}

func (o *kvPutOptions) verb() api.KVOp {
	switch {
	case o.cas:
		return api.KVCAS
	case o.acquire:
		return api.KVLock
	case o.release:
		return api.KVUnlock
	}
	return api.KVSet
}

// reportRefusal says that the condition of -acquire, -release or -cas does not hold. It returns the exit status.
func (o *kvPutOptions) reportRefusal(in *cli.Invocation, key string) int {
	switch {
	case o.acquire:
		return in.Fail("Error! Did not acquire lock")
	case o.release:
		return in.Fail("Error! Did not release lock")
	case o.modifyIndex == 0:
		return in.Fail("Error! Did not write to %s: CAS performed with index=0 and key already exists.", key)
	}
	return in.Fail("Error! Did not write to %s: CAS failed", key)
}

// changesLock reports whether the write acquires or releases the lock of its key.
func (o *kvPutOptions) changesLock() bool { return o.acquire || o.release }
