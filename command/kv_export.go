package command

import (
	"encoding/base64"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"strings"
	"unicode/utf8"

	"github.com/hashicorp/consul/api"

	"lictor/plural"
	"lictor/rpc/wire"
	"lictor/textfile"
)

// kvEntry is one key in the JSON document that kv export writes and kv import reads.
type kvEntry struct {
	Key       string `json:"key"`
	Flags     uint64 `json:"flags"`
	Value     []byte `json:"value"`
	Namespace string `json:"namespace,omitempty"`
	Partition string `json:"partition,omitempty"`
}

var kvExportCommand = &command{
	name:     "kv export",
	args:     "[PREFIX]",
	synopsis: "Print keys and values as JSON, or write them to files",
	about: "Prints all keys that begin with PREFIX as a JSON document for 'kv import'. Without PREFIX, prints all keys. Values are in base64.\n" +
		"With -dir, writes each value to a file, unchanged. The key is the file's path below the folder. Keys that cannot be files are left out and named, and the exit status is then 1.",
	example: "kv export redis/ > redis.json\nkv export -dir=backup redis/",
	reaches: theServers,
	names:   nameSources{"1": keyNames},
	takes:   atMost(1, "1"),
	define: func(fs *flag.FlagSet) action {
		var dir destination
		fs.Var(&dir, "dir", "Write the keys to files in this `folder`, which must be new or empty.")
		return func(in *invocation) int {
			pairs, err := in.api().readKeys(kvKey(in.fs.Arg(0)), true, in.query())
			if err != nil {
				return in.fail("Error querying agent: %s", err)
			}
			warnOfChangedKeys(in, pairs)
			if dir != "" {
				return exportFolder(in, string(dir), pairs)
			}
			out := make([]kvEntry, 0, len(pairs))
			for _, p := range pairs {
				out = append(out, kvEntry{p.Key, p.Flags, append([]byte{}, p.Value...), p.Namespace, p.Partition}) // nil would become null, not ""
			}
			text, err := json.MarshalIndent(out, "", "\t")
			if err != nil {
				return in.fail("Error exporting KV data: %s", err)
			}
			fmt.Fprintf(in.env.stdout, "%s\n", text)
			return 0
		}
	},
}

// warnOfChangedKeys names the keys that may not be in UTF-8. The API answers in JSON, which replaces such bytes.
func warnOfChangedKeys(in *invocation, pairs api.KVPairs) {
	var changed []string
	for _, p := range pairs {
		if strings.ContainsRune(p.Key, utf8.RuneError) {
			changed = append(changed, p.Key)
		}
	}
	if len(changed) > 0 {
		in.ui.Warn(cleanText(fmt.Sprintf("These keys have %c, which stands for bytes that are not UTF-8. An import cannot restore those bytes, but a snapshot can: %s", utf8.RuneError, in.env.terminal().someOf(changed))))
	}
}

var kvImportCommand = &command{
	name:     "kv import",
	args:     "DATA",
	synopsis: "Store keys and values from kv export, or from files",
	about: "Writes the keys of a document that 'kv export' printed, in their order, and replaces existing values. If writing a key fails, the import stops; the keys before it stay written.\n" +
		"DATA is the document itself, @FILE, - for standard input, or @FOLDER. In a folder, each file is a key: its path below the folder is the key, and its content is the value.",
	example: "kv import @redis.json\nkv import -prefix=copy - < redis.json\nkv import -prefix=app/ @folder/",
	reaches: theServers,
	names:   nameSources{"-prefix": keyNames},
	takes:   oneOperand("Error! Missing DATA argument"),
	define: func(fs *flag.FlagSet) action {
		prefix := fs.String("prefix", "", "Add this `prefix` and a slash to all keys.")
		return func(in *invocation) int {
			if dir, ok := folderArgument(in.args[0]); ok {
				return importFolder(in, dir, *prefix)
			}
			data, err := dataArgument(in, in.args[0])
			if err != nil {
				return in.fail("Error! %s", err)
			}
			var entries []kvEntry
			if err := textfile.Unmarshal(sourceName(in.args[0]), data, &entries); err != nil {
				if st, statErr := os.Stat(in.args[0]); statErr == nil && st.Mode().IsRegular() {
					return in.fail("%s is the name of a file. To import what is in it, write an @ before it: %s kv import %s", in.args[0], program, wire.ShellArgument("@"+in.args[0]))
				}
				if isFolder(in.args[0]) {
					return in.fail("%s is a folder. To import its files, write an @ before it: %s kv import %s", in.args[0], program, wire.ShellArgument("@"+in.args[0]))
				}
				return in.fail("The data is not a document of kv export: %s", err)
			}
			return importEntries(in, entries, *prefix)
		}
	},
}

// importEntries writes entries in their order, below prefix if that is set.
func importEntries(in *invocation, entries []kvEntry, prefix string) int {
	if err := in.api().err; err != nil {
		return in.fail("%s", err)
	}
	pairs := make([]*api.KVPair, len(entries))
	for i, e := range entries {
		pairs[i] = &api.KVPair{Key: e.Key, Flags: e.Flags, Value: e.Value}
		if prefix != "" {
			pairs[i].Key = strings.TrimSuffix(kvKey(prefix), "/") + "/" + pairs[i].Key
		}
	}
	in.api().transport.DisableKeepAlives = false
	return importPairs(in, pairs)
}

// Limits of a transaction. Agents accept at least this much, unless they are configured otherwise.
const (
	txnOps   = 64
	txnBytes = 384 << 10 // of JSON
)

// importPairs writes all pairs in their order.
func importPairs(in *invocation, pairs []*api.KVPair) int {
	for done := 0; done < len(pairs); {
		n := fitting(pairs[done:])
		if n > 1 && writeTogether(in.api(), pairs[done:done+n]) {
			for _, p := range pairs[done : done+n] {
				in.ui.Output("Imported: " + clean(p.Key))
			}
			done += n
			continue
		}
		// Alone, a key may succeed, and an error is only about this key.
		for _, p := range pairs[done : done+max(n, 1)] {
			if _, err := in.api().writeKey(api.KVSet, p); err != nil {
				return in.fail("Error! Failed writing data for key %s: %s\nImported %d of %s. To import the others, mend the cause and run the same command again.",
					p.Key, err, done, plural.Count(len(pairs), "key"))
			}
			in.ui.Output("Imported: " + clean(p.Key))
			done++
		}
	}
	return 0
}

// fitting returns how many of the first pairs fit into one transaction.
func fitting(pairs []*api.KVPair) int {
	size := 0
	for i, p := range pairs[:min(len(pairs), txnOps)] {
		size += 200 + 2*len(p.Key) + base64.StdEncoding.EncodedLen(len(p.Value))
		if size > txnBytes || p.Key == "" || !utf8.ValidString(p.Key) {
			return i
		}
	}
	return min(len(pairs), txnOps)
}

// writeTogether writes pairs in one transaction. If it returns false, it has written all or nothing.
func writeTogether(c *httpClient, pairs []*api.KVPair) bool {
	ops := make(api.TxnOps, len(pairs))
	for i, p := range pairs {
		ops[i] = &api.TxnOp{KV: &api.KVTxnOp{Verb: api.KVSet, Key: p.Key, Value: p.Value, Flags: p.Flags}}
	}
	ok, _, _, err := c.Txn().Txn(ops, nil)
	return ok && err == nil
}
