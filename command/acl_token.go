package command

import (
	"errors"
	"flag"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/consul/api"

	"lictor/rpc/wire"
)

func aclTokens() *aclKind[api.ACLToken, *api.ACLTokenListEntry] {
	return &aclKind[api.ACLToken, *api.ACLTokenListEntry]{
		word: "token", noun: "a token",
		idFlag: accessorFlag, names: map[string]string{"anonymous": wire.ACLAnonymousAccessor},
		id:     func(t *api.ACLToken) string { return t.AccessorID },
		create: (*api.ACL).TokenCreate, update: (*api.ACL).TokenUpdate, read: (*api.ACL).TokenRead,
		remove: (*api.ACL).TokenDelete, list: (*api.ACL).TokenList,
		secret: func(t *api.ACLToken) *string { return &t.SecretID },
		hide:   func(t *api.ACLToken) bool { return hideSecret(&t.SecretID) },
		define: defineToken, describe: describeToken,
		about:       "A token has the rights of its policies, roles and identities together.",
		aboutUpdate: "Flags such as -policy-name replace all policies of the token. Flags such as -append-policy-name add one.",
		example:     `-description="web frontend" -policy-name=kv-read`,
	}
}

func describeToken(d *description, t *api.ACLToken) {
	describeTokenHead(d, t)
	d.rights(tokenRights(t))
}

// describeTokenHead writes everything except the rights.
func describeTokenHead(d *description, t *api.ACLToken) {
	d.width = 18
	d.row("AccessorID", t.AccessorID)
	d.row("SecretID", t.SecretID)
	d.row("Description", t.Description)
	d.row("Local", fmt.Sprint(t.Local))
	if t.AuthMethod != "" {
		d.row("Auth Method", fmt.Sprintf("%s (Namespace: %s)", t.AuthMethod, t.AuthMethodNamespace))
	}
	d.row("Create Time", fmt.Sprint(t.CreateTime))
	if t.ExpirationTime != nil && !t.ExpirationTime.IsZero() {
		d.row("Expiration Time", fmt.Sprint(*t.ExpirationTime))
	}
	d.metadata(t.Hash, t.CreateIndex, t.ModifyIndex)
}

func defineToken(fs *flag.FlagSet, update bool) aclChange[api.ACLToken] {
	if update {
		return defineTokenUpdate(fs)
	}
	var accessor, secret, description string
	var ttl time.Duration
	var local bool
	var give rightsFlags
	fs.StringVar(&description, "description", "", "Any `text`, such as who uses the token.")
	fs.StringVar(&accessor, "accessor", "", "Use this UUID as the `ID` of the token.")
	fs.StringVar(&secret, "secret", "", "Use this UUID as the `secret` of the token. Other users of this machine may see it in the process list: prefer @FILE, or - for standard input.")
	fs.DurationVar(&ttl, "expires-ttl", 0, "The token expires after this time.")
	fs.BoolVar(&local, "local", false, "The token is only for the datacenter in which it is made.")
	give.register(fs, true, "", "", "Give the token")
	vars := registerVar(fs)
	return func(in *invocation, c *httpClient, t *api.ACLToken) error {
		rights, err := rightsFrom(in, c, *vars, &give)
		if err != nil {
			return err
		}
		if rights[0].empty() {
			return errNoRights
		}
		tokenRights(t).add(rights[0])
		t.AccessorID, t.Description, t.Local, t.ExpirationTTL = accessor, description, local, ttl
		t.SecretID, err = secretArgument(in, secret)
		return err
	}
}

var errNoRights = errors.New("Give at least one policy, role or identity, for example with -policy-name")

func defineTokenUpdate(fs *flag.FlagSet) aclChange[api.ACLToken] {
	var replace, add rightsFlags
	description := fs.String("description", "", "Any `text`, such as who uses the token.")
	replace.register(fs, true, "", "replace-", "Give the token")
	add.register(fs, true, "append-", "append-", "Also give the token")
	vars := registerVar(fs)
	// Consul replaced these flags by the ones that begin with append.
	merge := map[string][][2]*list{
		"merge-policies":           {{&add.policyIDs, &replace.policyIDs}, {&add.policyNames, &replace.policyNames}},
		"merge-roles":              {{&add.roleIDs, &replace.roleIDs}, {&add.roleNames, &replace.roleNames}},
		"merge-service-identities": {{&add.services, &replace.services}},
		"merge-node-identities":    {{&add.nodes, &replace.nodes}},
	}
	for name := range merge {
		fs.Bool(name, false, "Outdated: use the flags that begin with -append.")
	}
	return func(in *invocation, c *httpClient, t *api.ACLToken) error {
		if in.given("description") {
			t.Description = *description
		}
		for _, name := range slices.Sorted(maps.Keys(merge)) {
			if !in.given(name) {
				continue
			}
			in.ui.Warn("-" + name + " is outdated: use the flags that begin with -append.")
			for _, flags := range merge[name] {
				*flags[0] = append(*flags[0], *flags[1]...)
				*flags[1] = nil
			}
		}
		rights, err := rightsFrom(in, c, *vars, &replace, &add)
		if err != nil {
			return err
		}
		has := tokenRights(t)
		has.clear(rights[0])
		has.add(rights[0])
		has.add(rights[1])
		return nil
	}
}

func aclTokenReadCommand() *command {
	k := aclTokens()
	about := "Prints a token. The output contains its secret only if your own token has the right acl:write."
	return k.command("read", "Show a token", about, k.sample()+"\nacl token read -self", func(fs *flag.FlagSet) action {
		var out aclFormat
		out.register(fs)
		which := k.selector(fs, true)
		self := fs.Bool("self", false, "Show the token that this command uses.")
		expanded := fs.Bool("expanded", false, "Also print the rules of all policies that the token has, and what the agent does if there is no rule.")
		return askAPI(func(in *invocation, c *httpClient) int {
			if *self {
				if *expanded || which.id != "" {
					return in.misuse("-self cannot be given together with -%s or -expanded", accessorFlag)
				}
				t, err := c.readToken("self", in.query())
				if err != nil {
					return in.fail("Error reading token: %s", c.explain(err))
				}
				return printUsedToken(in, &out, t)
			}
			if problem := which.check(in); problem != "" {
				return in.misuse("%s", problem)
			}
			if *expanded {
				return readExpanded(in, c, &out, which)
			}
			id, err := k.fullID(in, c, which.id)
			if err != nil {
				return in.fail("%s", c.explain(err))
			}
			t, err := c.readToken(id, in.query())
			if err != nil {
				return in.fail("Error reading token %q: %s", id, c.explain(err))
			}
			return printUsedToken(in, &out, t)
		})
	})
}

func printUsedToken(in *invocation, out *aclFormat, t *usedToken) int {
	if out.format == "json" {
		return in.printIndented(t, aclIndent)
	}
	d := &description{meta: out.meta}
	describeUsedToken(d, &t.ACLToken, t.ACLTokenUse)
	in.ui.Output(d.String())
	return 0
}

// readExpanded prints a token with the rules of all its policies.
func readExpanded(in *invocation, c *httpClient, out *aclFormat, which *aclSelector) int {
	id, err := aclTokens().fullID(in, c, which.id)
	if err != nil {
		return in.fail("%s", c.explain(err))
	}
	t, err := c.readExpandedToken(id, in.query())
	switch {
	case err != nil:
		return in.fail("Error reading token %q: %s", id, c.explain(err))
	case out.format == "json":
		return in.printIndented(t, aclIndent)
	}
	d := &description{meta: out.meta}
	describeUsedToken(d, &t.ACLToken, t.ACLTokenUse)
	for _, r := range t.ExpandedRoles {
		d.width = 14
		d.b.WriteString("\nRole " + clean(r.Name) + ":\n")
		d.rights(roleRights(&r))
	}
	for _, p := range t.ExpandedPolicies {
		d.b.WriteString("\nPolicy " + clean(p.Name) + ":\n")
		d.b.WriteString(indent(strings.Trim(cleanCode(p.Rules), "\n"), "   ") + "\n")
	}
	d.width = 19
	d.b.WriteString("\n")
	d.row("Resolved By Agent", t.ResolvedByAgent)
	d.row("Default Policy", t.AgentACLDefaultPolicy)
	d.row("Down Policy", t.AgentACLDownPolicy)
	in.ui.Output(strings.TrimSuffix(d.String(), "\n"))
	return 0
}

func aclTokenCloneCommand() *command {
	k := aclTokens()
	about := "Creates a token with the same rights as another one, but with its own secret."
	return k.command("clone", "Create a token with the rights of another one", about, k.sample()+` -description="second frontend"`, func(fs *flag.FlagSet) action {
		var out aclFormat
		out.register(fs)
		out.registerSink(fs)
		which := k.selector(fs, true)
		description := fs.String("description", "", "Any `text`, such as who uses the token. The default is that of the other token.")
		return askAPI(func(in *invocation, c *httpClient) int {
			if problem := which.check(in); problem != "" {
				return in.misuse("%s", problem)
			}
			id, err := k.fullID(in, c, which.id)
			if err != nil {
				return in.fail("%s", c.explain(err))
			}
			t, _, err := c.api.ACL().TokenClone(id, *description, nil)
			if err != nil {
				return in.fail("Error cloning token %q: %s", id, c.explain(err))
			}
			return k.printNew(in, &out, t)
		})
	})
}

// secretArgument returns the secret that an argument names. For @FILE, it reads the file. For -, it
// reads standard input. Any other argument is the secret itself. No error contains the secret.
func secretArgument(in *invocation, arg string) (string, error) {
	if path, ok := strings.CutPrefix(arg, "@"); ok {
		return readSecret(path)
	}
	if arg == "-" {
		s, err := readSecretFrom(in.env.stdin)
		if err != nil {
			return "", fmt.Errorf("read the secret from standard input: %w", err)
		}
		return s, nil
	}
	return strings.TrimSpace(arg), nil
}
