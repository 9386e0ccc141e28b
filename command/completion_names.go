package command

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

// completionTimeout limits the search for names, because the shell takes no input meanwhile.
const completionTimeout = 2 * time.Second

// nameSource asks an agent for the names that may complete a word. It returns none if that fails.
type nameSource func(c *api.Client, word string) []string

// nameSources says which names a command takes. A key is a flag, such as "-node", or the position
// of an argument, from "1".
type nameSources map[string]nameSource

// anyServer lets completion work without a leader.
var anyServer = &api.QueryOptions{AllowStale: true}

func nodeNames(c *api.Client, _ string) (names []string) {
	nodes, _, _ := c.Catalog().Nodes(anyServer)
	for _, n := range nodes {
		if n != nil {
			names = append(names, n.Node)
		}
	}
	return names
}

// memberNames is like nodeNames, and adds the members that only gossip knows.
func memberNames(c *api.Client, word string) (names []string) {
	members, _ := c.Agent().Members(false)
	for _, m := range members {
		if m != nil {
			names = append(names, m.Name)
		}
	}
	return append(names, nodeNames(c, word)...)
}

func serviceNames(c *api.Client, _ string) []string {
	services, _, _ := c.Catalog().Services(anyServer)
	return slices.Collect(maps.Keys(services))
}

// localServiceIDs returns the services that are registered with the agent itself.
func localServiceIDs(c *api.Client, _ string) []string {
	services, _ := c.Agent().Services()
	return slices.Collect(maps.Keys(services))
}

// keyNames returns one level of keys, like the files and folders of a folder.
func keyNames(c *api.Client, word string) []string {
	keys, _, _ := c.KV().Keys(word, "/", anyServer)
	if strings.HasPrefix(word, "/") { // one slash before a key does not count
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

// typed returns the call that the finished words of a command line would be.
func (c *command) typed(a complete.Args) *invocation {
	var args []string
	for _, word := range a.Completed { // the shell has not expanded them
		word = os.Expand(strings.NewReplacer(`"`, "", "'", "").Replace(word), c.env.getenv)
		if rest, ok := strings.CutPrefix(word, "~/"); ok {
			word = c.env.getenv("HOME") + "/" + rest
		}
		args = append(args, word)
	}
	_, in := c.parser()
	in.fs.Parse(args) // the last flag may have no value yet
	return in
}

// predictNames completes the value of a flag.
func (c *command) predictNames(source nameSource) complete.Predictor {
	return complete.PredictFunc(func(a complete.Args) []string { return c.typed(a).findNames(source, a.Last) })
}

// predictArgument completes an argument with the names for its position, or else with c.positional.
func (c *command) predictArgument(a complete.Args) []string {
	if len(c.names) > 0 {
		in := c.typed(a)
		if source := c.names[strconv.Itoa(in.fs.NArg()+1)]; source != nil {
			return in.findNames(source, a.Last)
		}
	}
	if c.positional == nil {
		return nil
	}
	return c.positional.Predict(a)
}

// findNames asks the agent that the command would use, with its token. It prints no errors.
func (in *invocation) findNames(source nameSource, word string) []string {
	// bash replaces only the text behind a colon.
	if strings.HasPrefix(word, "-") || strings.Contains(word, ":") {
		return nil
	}
	ctx, cancel := context.WithTimeout(in.ctx, completionTimeout)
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

// isPlainWord reports whether a name can stand in a command line without quotes. Others choose the
// names, and a shell would run one such as $(reboot).
func isPlainWord(name string) bool {
	return name != "" && name[0] != '-' && !strings.ContainsFunc(name, func(r rune) bool {
		return !unicode.IsLetter(r) && !unicode.IsDigit(r) && !strings.ContainsRune("-_./:@+,", r)
	})
}
