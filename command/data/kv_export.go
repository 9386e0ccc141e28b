package data

import (
	"encoding/base64"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"unicode/utf8"

	"github.com/hashicorp/consul/api"

	"lictor/command/cli"
	"lictor/internal/text/plural"
	"lictor/internal/text/shell"
)

// kvEntry is one key in the JSON document that kv export writes and kv import reads.
type kvEntry struct {
	Key       string `json:"key"`
	Flags     uint64 `json:"flags"`
	Value     []byte `json:"value"`
	Namespace string `json:"namespace,omitempty"`
	Partition string `json:"partition,omitempty"`
}

var kvExportCommand = &cli.Command{
	Name:    "kv export",
	Args:    "[PREFIX]",
	Summary: "Print keys and values as JSON, or write them to files",
	About: "Prints all keys that begin with PREFIX as a JSON document for 'kv import'. Without PREFIX, prints all keys. " +
		"Values are base64-encoded.\n" +
		"With -dir, writes each value to a file, unchanged. The key is the file's path within the folder. Keys that cannot " +
		"be files are skipped and listed, and the exit status is then 1.",
	Details: "Only you can read the files that -dir writes. Key flags, and empty keys that end in a slash, are not exported. A key " +
		"cannot be a file if it is also a folder, contains // or .., or differs from another key only in a way that the file system " +
		"ignores.\n\n" +
		"JSON cannot hold a key that is not UTF-8. The command warns about such a key, and only a snapshot preserves its name.\n\n" +
		"Keys that exceed limits.max_response_size are read in parts. The command then warns that the export may not be consistent.",
	Example: "kv export redis/ > redis.json\nkv export -dir=backup redis/",
	Reaches: cli.TheServers,
	Names:   cli.NameSources{"1": cli.KeyNames},
	Takes:   cli.AtMost(1, "1"),
	Define: func(fs *flag.FlagSet) cli.Action {
		var dir cli.DestinationFlag
		fs.Var(&dir, "dir", "Write the keys to files in this `folder`, which must be new or empty.")
		return func(in *cli.Invocation) int {
			prefix := kvKey(in.Flags.Arg(0))
			if dir == "" {
				return printResult(in, func(out io.Writer) error { return exportDocument(in, prefix, out) })
			}
			var pairs api.KVPairs // whether a key can be a file depends on the other keys
			err := exportKeys(in, prefix, func(p *api.KVPair) error {
				pairs = append(pairs, p)
				return nil
			})
			if err != nil {
				return in.Fail("Error querying agent: %s", err)
			}
			return exportFolder(in, string(dir), pairs)
		}
	},
}

// exportDocument writes the JSON document. After an error, the list is left open, so that no program takes it for a complete export.
func exportDocument(in *cli.Invocation, prefix string, out io.Writer) error {
	before, end := "[\n\t", "[]\n"
	err := exportKeys(in, prefix, func(p *api.KVPair) error {
		// The append makes an empty value non-nil, so that JSON has "" for it, and not null.
		entry, err := json.MarshalIndent(kvEntry{p.Key, p.Flags, append([]byte{}, p.Value...), p.Namespace, p.Partition}, "\t", "\t")
		if err == nil {
			_, err = fmt.Fprintf(out, "%s%s", before, entry)
		}
		before, end = ",\n\t", "\n]\n"
		return err
	})
	if err == nil {
		_, err = io.WriteString(out, end)
	}
	return err
}

// exportKeys is like readTree, and warns of keys that may not be valid UTF-8. The API answers in JSON, which replaces invalid bytes
// with U+FFFD.
func exportKeys(in *cli.Invocation, prefix string, visit func(*api.KVPair) error) error {
	var changed []string
	err := readTree(in, prefix, func(p *api.KVPair) error {
		if isInexact(p.Key) {
			changed = append(changed, p.Key)
		}
		return visit(p)
	})
	if len(changed) > 0 {
		in.UI.Warn(cli.EscapeText(fmt.Sprintf("These keys contain %c, which stands for bytes that are not UTF-8. An import "+
			"cannot restore those bytes, but a snapshot can: %s",
			utf8.RuneError, in.Env.Terminal().SomeOf(changed))))
	}
	return err
}

var kvImportCommand = &cli.Command{
	Name:    "kv import",
	Args:    "DATA",
	Summary: "Import keys and values from kv export, or from files",
	About: "Writes the keys from a 'kv export' document in order, and replaces existing values. If writing a key fails, the " +
		"import stops; earlier keys remain written.\n" +
		"DATA is the document itself, @FILE, - for standard input, or @FOLDER. In a folder, each file is a key: its path " +
		"within the folder is the key, and its content is the value.",
	Details: "The command first reads all entries or files, including hidden files. It writes nothing if an entry is invalid, or " +
		"if a file is unreadable, a symlink or not a regular file.",
	Example: "kv import @redis.json\nkv import -prefix=copy - < redis.json\nkv import -prefix=app/ @folder/",
	Reaches: cli.TheServers,
	Names:   cli.NameSources{"-prefix": cli.KeyNames},
	Takes:   cli.OneOperand("Error! Missing DATA argument"),
	Define: func(fs *flag.FlagSet) cli.Action {
		prefix := fs.String("prefix", "", "Add this `prefix` and a slash to all keys.")
		return func(in *cli.Invocation) int {
			if dir, ok := folderArgument(in.Args[0]); ok {
				return importFolder(in, dir, *prefix)
			}
			data, err := cli.DataArgument(in, in.Args[0])
			if err != nil {
				return in.Fail("Error! %s", err)
			}
			entries, problems, err := readKVDocument(cli.SourceName(in.Args[0]), data, *prefix != "")
			if err != nil {
				// The argument may be the name of a file or folder without its @.
				if st, statErr := os.Stat(in.Args[0]); statErr == nil && st.Mode().IsRegular() {
					return in.Fail("%s is a file. To import its contents, put an @ before it: %s kv import %s",
						in.Args[0], cli.Program, shell.Argument("@"+in.Args[0]))
				}
				if isFolder(in.Args[0]) {
					return in.Fail("%s is a folder. To import its files, put an @ before it: %s kv import %s",
						in.Args[0], cli.Program, shell.Argument("@"+in.Args[0]))
				}
				return in.Fail("The data is not in the kv export format: %s", err)
			}
			if len(problems) > 0 {
				return in.Fail("Error! Nothing was imported, because these entries in %s are invalid:\n\t%s",
					cli.SourceName(in.Args[0]), strings.Join(in.Env.Terminal().First(problems), "\n\t"))
			}
			if len(entries) == 0 {
				in.UI.Warn("The document contains no keys, so nothing was imported")
			}
			warnOfLosses(in, entries)
			return importEntries(in, entries, *prefix)
		}
	},
}

// importEntries writes entries in their order, below prefix if that is set.
func importEntries(in *cli.Invocation, entries []kvEntry, prefix string) int {
	if err := in.API().Err; err != nil {
		return in.Fail("%s", err)
	}
	pairs := make([]*api.KVPair, len(entries))
	for i, e := range entries {
		pairs[i] = &api.KVPair{Key: e.Key, Flags: e.Flags, Value: e.Value}
		if prefix != "" {
			pairs[i].Key = strings.TrimSuffix(kvKey(prefix), "/") + "/" + pairs[i].Key
		}
	}
	in.API().ReuseConnections(http.DefaultMaxIdleConnsPerHost)
	return importPairs(in, pairs)
}

// Limits of a transaction. Agents accept at least this much, unless they are configured otherwise.
const (
	maxTxnOps   = 64
	maxTxnBytes = 384 << 10 // of JSON
)

// importPairs writes all pairs in their order, several in each transaction where possible. It stops at the first key that
// fails.
func importPairs(in *cli.Invocation, pairs []*api.KVPair) int {
	for imported := 0; imported < len(pairs); {
		n := transactionSize(pairs[imported:])
		written := n > 1 && writeInTransaction(in.API(), pairs[imported:imported+n])
		if written {
			for _, p := range pairs[imported : imported+n] {
				in.UI.Output("Imported: " + cli.Escape(p.Key))
			}
			imported += n
			continue
		}
		// Write the keys one by one. A key may succeed outside of the transaction, and an error names the key that has caused it.
		for _, p := range pairs[imported : imported+max(n, 1)] {
			if _, err := writeKey(in.API(), api.KVSet, p); err != nil {
				return in.Fail("Error! Failed writing data for key %s: %s\n"+
					"Imported %d of %s. To import the rest, fix the cause and run the same command again.",
					p.Key, err, imported, plural.Count(len(pairs), "key"))
			}
			in.UI.Output("Imported: " + cli.Escape(p.Key))
			imported++
		}
	}
	return 0
}

// transactionSize returns how many of the first pairs fit into one transaction. It stops before a key that a transaction
// cannot carry: an empty one, or one that is not UTF-8. So the result can be 0.
func transactionSize(pairs []*api.KVPair) int {
	size := 0
	for i, p := range pairs[:min(len(pairs), maxTxnOps)] {
		// This estimates the JSON of one operation, with room for the names of its fields and for escapes in the key.
		size += 200 + 2*len(p.Key) + base64.StdEncoding.EncodedLen(len(p.Value))
		if size > maxTxnBytes || p.Key == "" || !utf8.ValidString(p.Key) {
			return i
		}
	}
	return min(len(pairs), maxTxnOps)
}

// writeInTransaction writes pairs in one transaction, and reports success. If it returns false, the pairs may have
// been written anyway, because the transaction may have succeeded and its answer got lost.
func writeInTransaction(c *cli.HTTPClient, pairs []*api.KVPair) bool {
	ops := make(api.TxnOps, len(pairs))
	for i, p := range pairs {
		ops[i] = &api.TxnOp{KV: &api.KVTxnOp{Verb: api.KVSet, Key: p.Key, Value: p.Value, Flags: p.Flags}}
	}
	ok, _, _, err := c.Txn().Txn(ops, nil)
	return ok && err == nil
}
