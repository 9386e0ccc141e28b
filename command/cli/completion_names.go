package cli

import (
	"context"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"

	"github.com/hashicorp/consul/api"
	"github.com/posener/complete"
)

// This file completes names from the cluster, such as nodes, services and keys, when the user presses Tab in a shell. It asks
// the agent that the partly typed command line selects.

// completionTimeout limits the lookup of names, because the shell accepts no input while it waits.
const completionTimeout = 2 * time.Second

// NameSource asks an agent for the names that may complete a word. It returns no names if the request fails.
type NameSource func(c *api.Client, word string) []string

// NameSources says which names complete the flags and arguments of a command. A key is a flag, such as "-node", or the
// position of an argument, counted from "1".
type NameSources map[string]NameSource

// anyServer lets completion work without a leader.
var anyServer = &api.QueryOptions{AllowStale: true}

// NodeNames returns the nodes of the catalog.
func NodeNames(c *api.Client, _ string) (names []string) {
	nodes, _, _ := c.Catalog().Nodes(anyServer)
	for _, n := range nodes {
		if n != nil {
			names = append(names, n.Node)
		}
	}
	return names
}

// MemberNames is like NodeNames, and adds the members that only gossip knows.
func MemberNames(c *api.Client, word string) (names []string) {
	members, _ := c.Agent().Members(false) // the LAN pool
	for _, m := range members {
		if m != nil {
			names = append(names, m.Name)
		}
	}
	return append(names, NodeNames(c, word)...)
}

// ServiceNames returns the services of the catalog.
func ServiceNames(c *api.Client, _ string) []string {
	services, _, _ := c.Catalog().Services(anyServer)
	return slices.Collect(maps.Keys(services))
}

// LocalServiceIDs returns the services that are registered with the agent itself.
func LocalServiceIDs(c *api.Client, _ string) []string {
	services, _ := c.Agent().Services()
	return slices.Collect(maps.Keys(services))
}

// KeyNames returns one level of keys, like the files and folders of a folder.
func KeyNames(c *api.Client, word string) []string {
	keys, _, _ := c.KV().Keys(word, "/", anyServer)
	// The kv commands and the API module ignore one leading slash. Put it back, because a completion must begin with the typed
	// word.
	if strings.HasPrefix(word, "/") {
		for i := range keys {
			keys[i] = "/" + keys[i]
		}
	}
	return keys
}

func datacenterNames(c *api.Client, _ string) []string {
	names, _ := c.Catalog().Datacenters()
	return names
}

// parsePartialLine parses the complete words of a partly typed command line, and returns them as an invocation.
func (c *Command) parsePartialLine(a complete.Args) *Invocation {
	var args []string
	// The shell passes the words as they were typed, so remove quotes, and expand variables and "~/".
	for _, word := range a.Completed {
		word = os.Expand(strings.NewReplacer(`"`, "", "'", "").Replace(word), c.env.Getenv)
		if rest, ok := strings.CutPrefix(word, "~/"); ok {
			word = c.env.Getenv("HOME") + "/" + rest
		}
		args = append(args, word)
	}
	_, in := c.NewInvocation()
	in.Flags.Parse(args) // the last flag may have no value yet
	return in
}

// predictNames completes the value of a flag.
func (c *Command) predictNames(source NameSource) complete.Predictor {
	return complete.PredictFunc(func(a complete.Args) []string { return c.parsePartialLine(a).findNames(source, a.Last) })
}

// predictArgument completes an argument with the names for its position, or else with c.Positional.
func (c *Command) predictArgument(a complete.Args) []string {
	if len(c.Names) > 0 {
		in := c.parsePartialLine(a)
		if source := c.Names[strconv.Itoa(in.Flags.NArg()+1)]; source != nil {
			return in.findNames(source, a.Last)
		}
	}
	if c.Positional == nil {
		return nil
	}
	return c.Positional.Predict(a)
}

// findNames asks the agent that the command would use, with the command's token. It prints no errors.
func (in *Invocation) findNames(source NameSource, word string) []string {
	// Flags are not names. A word with a colon is not completed either, because bash would replace only the text after the colon.
	if strings.HasPrefix(word, "-") || strings.Contains(word, ":") {
		return nil
	}
	ctx, cancel := context.WithTimeout(in.Ctx, completionTimeout)
	defer cancel()
	c, err := in.dialAPI(ctx)
	if err != nil {
		return nil
	}
	defer c.Close()
	names := slices.DeleteFunc(source(c.Client, word), func(name string) bool { return !isPlainWord(name) })
	slices.Sort(names)
	return slices.Compact(names)
}

// isPlainWord reports whether a name is safe in a command line without quotes. Names are untrusted input, and a shell would
// execute a name such as $(reboot).
func isPlainWord(name string) bool {
	return name != "" && name[0] != '-' && !strings.ContainsFunc(name, func(r rune) bool {
		return !unicode.IsLetter(r) && !unicode.IsDigit(r) && !strings.ContainsRune("-_./:@+,", r)
	})
}
