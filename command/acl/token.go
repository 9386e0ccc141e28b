package acl

import (
	"errors"
	"flag"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/hashicorp/consul/api"

	"lictor/command/cli"
	"lictor/rpc/wire"
)

func aclTokens() *aclKind[api.ACLToken, *api.ACLTokenListEntry] {
	return &aclKind[api.ACLToken, *api.ACLTokenListEntry]{
		subcommand: "token", noun: "a token",
		idFlag: accessorFlag, builtInIDs: map[string]string{"anonymous": wire.ACLAnonymousAccessor},
		id:     func(t *api.ACLToken) string { return t.AccessorID },
		create: (*api.ACL).TokenCreate, update: (*api.ACL).TokenUpdate, read: (*api.ACL).TokenRead,
		remove: (*api.ACL).TokenDelete, list: (*api.ACL).TokenList,
		secret: func(t *api.ACLToken) *string { return &t.SecretID },
		hide:   func(t *api.ACLToken) { hideSecret(&t.SecretID) },
		define: defineToken, describe: describeToken,
		about:       "A token has the combined permissions of its policies, roles and identities.",
		aboutUpdate: "Flags such as -policy-name replace all of the token's policies. Flags such as -append-policy-name add one.",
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

func defineToken(fs *flag.FlagSet, action aclAction) aclChange[api.ACLToken] {
	if action == forUpdate {
		return defineTokenUpdate(fs)
	}
	description := fs.String("description", "", "Free-form `text`, such as who uses the token.")
	accessor := fs.String("accessor", "", "Use this UUID as the token's `ID`.")
	secret := fs.String("secret", "",
		"Use this UUID as the token's `secret`. Other users of this machine may see it in the process list: prefer @FILE, or "+
			"- for standard input.")
	ttl := cli.DurationFlag(fs, "expires-ttl", 0, "The token expires after this `duration`, such as 12h or 30d.")
	local := fs.Bool("local", false, "The token is valid only in the datacenter where it is created.")
	var granted rightsFlags
	const noPrefix = ""
	granted.register(fs, ofToken, noPrefix, noPrefix, "Give the token")
	vars := registerVar(fs)
	return func(in *cli.Invocation, t *api.ACLToken) error {
		rights, err := rightsFrom(in, *vars, &granted)
		if err != nil {
			return err
		}
		if rights[0].empty() {
			return errNoRights
		}
		// Merging the rights into an empty set removes duplicates.
		aclRights{}.with(rights[0], keepExisting).giveTo(t)
		t.AccessorID, t.Description, t.Local, t.ExpirationTTL = *accessor, *description, *local, *ttl
		t.SecretID, err = cli.SecretArgument(in, *secret)
		return err
	}
}

var errNoRights = errors.New("Specify at least one policy, role or identity, for example with -policy-name")

func defineTokenUpdate(fs *flag.FlagSet) aclChange[api.ACLToken] {
	var replace, add rightsFlags
	description := fs.String("description", "", "Free-form `text`, such as who uses the token.")
	replace.register(fs, ofToken, "", "replace-", "Give the token") // -policy-name and so on, but -replace-templated-policy
	add.register(fs, ofToken, "append-", "append-", "Also give the token")
	vars := registerVar(fs)
	// The deprecated -merge flags make other flags add rights, and not replace them. For example, with -merge-policies, the values
	// of -policy-name move to -append-policy-name.
	type move struct{ from, to *cli.ListFlag }
	movesByFlag := map[string][]move{
		"merge-policies":           {{&replace.policyIDs, &add.policyIDs}, {&replace.policyNames, &add.policyNames}},
		"merge-roles":              {{&replace.roleIDs, &add.roleIDs}, {&replace.roleNames, &add.roleNames}},
		"merge-service-identities": {{&replace.services, &add.services}},
		"merge-node-identities":    {{&replace.nodes, &add.nodes}},
	}
	flagIsSet := map[string]*bool{}
	for name := range movesByFlag {
		flagIsSet[name] = fs.Bool(name, false, "Deprecated: use the -append-* flags.")
	}
	return func(in *cli.Invocation, t *api.ACLToken) error {
		cli.SetIfGiven(in, "description", &t.Description, *description)
		for _, name := range slices.Sorted(maps.Keys(movesByFlag)) {
			if !*flagIsSet[name] {
				continue
			}
			in.UI.Warn("-" + name + " is deprecated: use the -append-* flags.")
			for _, m := range movesByFlag[name] {
				*m.to = append(*m.to, *m.from...)
				*m.from = nil
			}
		}
		rights, err := rightsFrom(in, *vars, &replace, &add)
		if err != nil {
			return err
		}
		replacing, appended := rights[0], rights[1]
		tokenRights(t).with(replacing, replaceExisting).with(appended, keepExisting).giveTo(t)
		return nil
	}
}

func aclTokenReadCommand() *cli.Command {
	k := aclTokens()
	about := "Prints a token. The output contains its secret only if your own token has the acl:write permission."
	return k.command("read", "Show a token", about, k.exampleSelector()+"\nacl token read -self", func(fs *flag.FlagSet) cli.Action {
		out := aclFormatFlags(fs)
		selector := k.registerSelector(fs)
		self := fs.Bool("self", false, "Show the token that this command uses.")
		expanded := fs.Bool("expanded", false,
			"Also print the rules of all of the token's policies, and what the agent does if no rule matches.")
		return func(in *cli.Invocation) int {
			if *self {
				if *expanded || selector.id != "" {
					return in.Misuse("-self cannot be used with -%s or -expanded", accessorFlag)
				}
				return printToken(in, out, "self", "token")
			}
			id, err := k.findID(in, selector)
			if err != nil {
				return in.Fail("%s", err)
			}
			if *expanded {
				return readExpanded(in, out, id)
			}
			return printToken(in, out, id, fmt.Sprintf("token %q", id))
		}
	})
}

// printToken reads and prints a token. label is the token's name in an error message.
func printToken(in *cli.Invocation, out *aclFormat, id, label string) int {
	t := new(tokenWithUse)
	if _, err := in.API().Raw().Query(tokenPath+id, t, in.QueryOptions()); err != nil {
		return in.Fail("Error reading %s: %s", label, err)
	}
	if out.format == "json" {
		return in.PrintJSON(t, aclIndent)
	}
	d := &description{meta: out.meta}
	describeTokenWithUse(d, &t.ACLToken, t.ACLTokenUse)
	return in.Print(d.String())
}

// readExpanded prints a token with the rules of all its policies.
func readExpanded(in *cli.Invocation, out *aclFormat, id string) int {
	t := new(expandedTokenWithUse)
	_, err := in.API().Raw().Query(tokenPath+id, t, in.QueryOptions().WithContext(cli.WithParameter("expanded=true")))
	switch {
	case err != nil:
		return in.Fail("Error reading token %q: %s", id, err)
	case out.format == "json":
		return in.PrintJSON(t, aclIndent)
	}
	d := &description{meta: out.meta}
	describeTokenWithUse(d, &t.ACLToken, t.ACLTokenUse)
	for _, r := range t.ExpandedRoles {
		d.width = 14
		d.b.WriteString("\nRole " + cli.Escape(r.Name) + ":\n")
		d.rights(roleRights(&r))
	}
	for _, p := range t.ExpandedPolicies {
		d.b.WriteString("\nPolicy " + cli.Escape(p.Name) + ":\n")
		d.b.WriteString(cli.Indent(strings.Trim(cli.EscapeCode(p.Rules), "\n"), "   ") + "\n")
	}
	d.width = 19
	d.b.WriteString("\n")
	d.row("Resolved By Agent", t.ResolvedByAgent)
	d.row("Default Policy", t.AgentACLDefaultPolicy)
	d.row("Down Policy", t.AgentACLDownPolicy)
	return in.Print(strings.TrimSuffix(d.String(), "\n"))
}

func aclTokenCloneCommand() *cli.Command {
	k := aclTokens()
	about := "Creates a token with the same permissions as another token, but with its own secret."
	return k.command("clone", "Create a token with the "+
		"same permissions as another", about, k.exampleSelector()+` -description="second frontend"`,
		func(fs *flag.FlagSet) cli.Action {
			out := aclFormatFlags(fs)
			out.registerSink(fs)
			selector := k.registerSelector(fs)
			description := fs.String("description", "", "Free-form `text`, such as who uses the token. The default is the original "+
				"token's description.")
			return func(in *cli.Invocation) int {
				id, err := k.findID(in, selector)
				if err != nil {
					return in.Fail("%s", err)
				}
				t, _, err := in.API().ACL().TokenClone(id, *description, nil)
				if err != nil {
					return in.Fail("Error cloning token %q: %s", id, err)
				}
				return k.printNew(in, out, t)
			}
		})
}
