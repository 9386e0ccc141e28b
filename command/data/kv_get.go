package data

import (
	"cmp"
	"flag"
	"fmt"
	"slices"
	"strings"

	"github.com/hashicorp/consul/api"

	"lictor/command/cli"
)

var kvGetCommand = &cli.Command{
	Name:    "kv get",
	Args:    "[KEY_OR_PREFIX]",
	Summary: "Print values, or list keys",
	About: "Prints the value of a key, followed by a line break. With -recurse, prints all keys that begin with a prefix and their " +
		"values; " +
		"with -keys, only the keys of one level; with both, the keys of all levels. " +
		"Control characters in keys are escaped, as in \\x1b, and those in values are printed unchanged.",
	Details: "One leading slash is ignored, so //app names the key /app. If there is no key a//b, the command reads a/b.",
	Example: "kv get redis/config/connections\nkv get -recurse redis/\nkv get -keys -separator='/' redis/",
	Reaches: cli.TheServers,
	Names:   cli.NameSources{"1": cli.KeyNames},
	Takes:   cli.AtMost(1, "1"),
	Define: func(fs *flag.FlagSet) cli.Action {
		o := &kvGetOptions{}
		fs.BoolVar(&o.base64, "base64", false, "Print values in base64.")
		fs.BoolVar(&o.detailed, "detailed", false, "Also print indexes, flags and the session that has locked the key.")
		fs.BoolVar(&o.keys, "keys", false,
			"List the keys that begin with the prefix, like the files and folders of a folder, or with -recurse all of them.")
		fs.BoolVar(&o.recurse, "recurse", false, "Print all keys that begin with the prefix.")
		fs.StringVar(&o.separator, "separator", "/", "Without -recurse, -keys cuts keys after the next `separator`.")
		return o.run
	},
}

type kvGetOptions struct {
	base64, detailed, keys, recurse bool
	separator                       string
}

func (o *kvGetOptions) run(in *cli.Invocation) int {
	key := kvKey(in.Flags.Arg(0))
	if key == "" && !o.recurse && !o.keys {
		return in.Misuse("Error! Missing KEY argument")
	}
	if o.keys {
		if o.recurse {
			o.separator = ""
		}
		keys, err := listKeys(in.API(), key, o.separator, in.QueryOptions())
		if err != nil {
			return in.Fail("Error querying agent: %s", err)
		}
		for _, k := range keys {
			fmt.Fprintln(in.Env.Stdout, cli.Escape(k))
		}
		return 0
	}
	pairs, err := readKeys(in.API(), key, o.recurse, in.QueryOptions())
	switch {
	case err != nil:
		return in.Fail("Error querying agent: %s", err)
	case len(pairs) == 0 && !o.recurse:
		return in.Fail("Error! No key exists at: %s", key)
	}
	for i, p := range pairs {
		switch {
		case o.detailed && i > 0:
			fmt.Fprint(in.Env.Stdout, "\n"+o.details(p))
		case o.detailed:
			fmt.Fprint(in.Env.Stdout, o.details(p))
		case o.recurse:
			fmt.Fprintf(in.Env.Stdout, "%s:%s\n", cli.Escape(p.Key), kvText(p.Value, o.base64))
		default:
			fmt.Fprintln(in.Env.Stdout, kvText(p.Value, o.base64))
		}
	}
	return 0
}

// listKeys returns the keys that begin with prefix, each cut after the next separator. A prefix such as "a//b" does not reach
// the agent unchanged in a URL path. In that case, listKeys reads them with their values and cuts them itself.
func listKeys(c *cli.HTTPClient, prefix, separator string, q *api.QueryOptions) (keys []string, err error) {
	if survivesInPath(prefix) {
		keys, _, err = c.KV().Keys(prefix, separator, q)
		return keys, err
	}
	pairs, err := readKeys(c, prefix, recursive, q)
	for _, p := range pairs {
		rest, exact := strings.CutPrefix(p.Key, prefix)
		if !exact { // no key has exactly this prefix, so readKeys has followed the agent's redirect, as from "a//b" to "a/b"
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
	for _, row := range []struct{ label, value string }{
		{"CreateIndex", fmt.Sprint(p.CreateIndex)},
		{"Flags", fmt.Sprint(p.Flags)},
		{"Key", cli.Escape(p.Key)},
		{"LockIndex", fmt.Sprint(p.LockIndex)},
		{"ModifyIndex", fmt.Sprint(p.ModifyIndex)},
		{"Session", cmp.Or(cli.Escape(p.Session), "-")},
		{"Value", kvText(p.Value, o.base64)},
	} {
		fmt.Fprintf(&b, "%-17s%s\n", row.label, row.value)
	}
	return b.String()
}
