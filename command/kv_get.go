package command

import (
	"cmp"
	"flag"
	"fmt"
	"slices"
	"strings"

	"github.com/hashicorp/consul/api"
)

var kvGetCommand = &command{
	name:     "kv get",
	args:     "[KEY_OR_PREFIX]",
	synopsis: "Print values, or list keys",
	about: "Prints the value of a key, followed by a line break. With -recurse, prints all keys that begin with a prefix and their values; " +
		"with -keys, only the keys of one level; with both, the keys of all levels. Control characters in keys are escaped, as in \\x1b, and those in values are printed unchanged.",
	example: "kv get redis/config/connections\nkv get -recurse redis/\nkv get -keys -separator='/' redis/",
	reaches: theServers,
	names:   nameSources{"1": keyNames},
	takes:   atMost(1, "1"),
	define: func(fs *flag.FlagSet) action {
		o := &kvGetOptions{}
		fs.BoolVar(&o.base64, "base64", false, "Print values in base64.")
		fs.BoolVar(&o.detailed, "detailed", false, "Also print indexes, flags and the session that has locked the key.")
		fs.BoolVar(&o.keys, "keys", false, "List the keys that begin with the prefix, like the files and folders of a folder, or with -recurse all of them.")
		fs.BoolVar(&o.recurse, "recurse", false, "Print all keys that begin with the prefix.")
		fs.StringVar(&o.separator, "separator", "/", "Without -recurse, -keys cuts keys after the next `separator`.")
		return o.run
	},
}

type kvGetOptions struct {
	base64, detailed, keys, recurse bool
	separator                       string
}

func (o *kvGetOptions) run(in *invocation) int {
	key := kvKey(in.fs.Arg(0))
	if key == "" && !o.recurse && !o.keys {
		return in.misuse("Error! Missing KEY argument")
	}
	if o.keys {
		if o.recurse {
			o.separator = ""
		}
		keys, err := listKeys(in.api(), key, o.separator, in.query())
		if err != nil {
			return in.fail("Error querying agent: %s", err)
		}
		for _, k := range keys {
			fmt.Fprintln(in.env.stdout, clean(k))
		}
		return 0
	}
	pairs, err := in.api().readKeys(key, o.recurse, in.query())
	switch {
	case err != nil:
		return in.fail("Error querying agent: %s", err)
	case len(pairs) == 0 && !o.recurse:
		return in.fail("Error! No key exists at: %s", key)
	}
	for i, p := range pairs {
		switch {
		case o.detailed && i > 0:
			fmt.Fprint(in.env.stdout, "\n"+o.details(p))
		case o.detailed:
			fmt.Fprint(in.env.stdout, o.details(p))
		case o.recurse:
			fmt.Fprintf(in.env.stdout, "%s:%s\n", clean(p.Key), kvText(p.Value, o.base64))
		default:
			fmt.Fprintln(in.env.stdout, kvText(p.Value, o.base64))
		}
	}
	return 0
}

// listKeys returns the keys that begin with prefix, each cut after the next separator.
func listKeys(c *httpClient, prefix, separator string, q *api.QueryOptions) (keys []string, err error) {
	if pathNames(prefix) {
		keys, _, err = c.KV().Keys(prefix, separator, q)
		return keys, err
	}
	pairs, err := c.readKeys(prefix, true, q)
	for _, p := range pairs {
		rest, exact := strings.CutPrefix(p.Key, prefix)
		if !exact { // the agent has led to another prefix
			keys, _, err = c.KV().Keys(prefix, separator, q)
			return keys, err
		}
		if name, _, cut := strings.Cut(rest, separator); cut && separator != "" {
			rest = name + separator
		}
		keys = append(keys, prefix+rest)
	}
	return slices.Compact(keys), err
}

// details returns the key's value and metadata, one line for each.
func (o *kvGetOptions) details(p *api.KVPair) string {
	var b strings.Builder
	for _, row := range [][2]string{
		{"CreateIndex", fmt.Sprint(p.CreateIndex)},
		{"Flags", fmt.Sprint(p.Flags)},
		{"Key", clean(p.Key)},
		{"LockIndex", fmt.Sprint(p.LockIndex)},
		{"ModifyIndex", fmt.Sprint(p.ModifyIndex)},
		{"Session", cmp.Or(clean(p.Session), "-")},
		{"Value", kvText(p.Value, o.base64)},
	} {
		fmt.Fprintf(&b, "%-17s%s\n", row[0], row[1])
	}
	return b.String()
}
