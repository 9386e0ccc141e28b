package acl

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"slices"
	"strings"

	"github.com/hashicorp/consul/api"
	"github.com/posener/complete"

	"lictor/agent/acl"
	"lictor/command/cli"
	"lictor/internal/text/plural"
	"lictor/internal/text/textfile"
	"lictor/rpc/wire"
)

func aclPolicies() *aclKind[api.ACLPolicy, *api.ACLPolicyListEntry] {
	return &aclKind[api.ACLPolicy, *api.ACLPolicyListEntry]{
		subcommand: "policy", noun: "a policy",
		idFlag: "id", builtInIDs: map[string]string{"global-management": wire.ACLManagementPolicy},
		id:     func(p *api.ACLPolicy) string { return p.ID },
		create: (*api.ACL).PolicyCreate, update: (*api.ACL).PolicyUpdate,
		read: (*api.ACL).PolicyRead, readByName: (*api.ACL).PolicyReadByName,
		remove: (*api.ACL).PolicyDelete, list: (*api.ACL).PolicyList,
		define: definePolicy, required: []string{"name"},
		fixedFields: func(p *api.ACLPolicy) *api.ACLPolicy { return &api.ACLPolicy{ID: p.ID, Name: p.Name} },
		describe:    describePolicy, heading: "Name",
		about:   "Its rules define the permissions of the tokens that have the policy.",
		example: `-name=kv-read -rules='key_prefix "app/" { policy = "read" }'`,
	}
}

func definePolicy(fs *flag.FlagSet, action aclAction) aclChange[api.ACLPolicy] {
	name := fs.String("name", "", "`name` of the policy."+renameHelp(action))
	description := fs.String("description", "", "Free-form `text` that describes the policy.")
	rules := fs.String("rules", "", "The `rules`. @FILE reads them from a file, and - from standard input.")
	var dcs cli.ListFlag
	fs.Var(&dcs, "valid-datacenter", "Apply the policy only in this `datacenter`. May be given several times.")
	return func(in *cli.Invocation, p *api.ACLPolicy) error {
		p.Name = cmp.Or(*name, p.Name)
		cli.SetIfGiven(in, "description", &p.Description, *description)
		cli.SetIfGiven(in, "valid-datacenter", &p.Datacenters, []string(dcs))
		if !in.Given("rules") {
			return nil
		}
		var err error
		p.Rules, err = readRules(in, *rules)
		return err
	}
}

// readRules returns the text of the rules that the value of -rules names. It fails if the text cannot be read or decoded. Rules
// that do not parse are no error here: the servers judge them, and may run another version.
func readRules(in *cli.Invocation, arg string) (rules string, err error) {
	data, err := cli.DataArgument(in, arg)
	if err != nil {
		return "", err
	}
	// textfile.Parse decodes data and calls the parser. It returns an error of its own for a fault of the text, such as a wrong
	// encoding. Otherwise it returns the parser's result unchanged.
	var syntaxErr error
	err = textfile.Parse(cli.SourceName(arg), data, func(decoded []byte) error {
		rules = string(decoded)
		_, syntaxErr = acl.Parse(rules)
		return syntaxErr
	})
	isTextFault := err != syntaxErr
	if isTextFault && !errors.Is(err, textfile.ErrEmpty) { // a policy may have no rules
		return rules, err
	}
	return rules, nil
}

// renameHelp is the part of the help text of -name that only the update commands have.
func renameHelp(action aclAction) string {
	if action == forUpdate {
		return " With -id, this renames it."
	}
	return ""
}

func describePolicy(d *description, p *api.ACLPolicy) {
	d.width = 14
	d.row("ID", p.ID)
	d.row("Name", p.Name)
	d.row("Description", p.Description)
	d.row("Datacenters", strings.Join(p.Datacenters, ", "))
	d.metadata(p.Hash, p.CreateIndex, p.ModifyIndex)
	if inList := d.heading != ""; !inList { // list entries have no rules
		d.text("Rules", p.Rules)
	}
}

var aclPolicyValidateCommand = &cli.Command{
	Name:    "acl policy validate",
	Args:    "FILE...",
	Summary: "Check policy rules without an agent",
	About: "Checks policy files and reports each error with its line number. Use - for standard input. This command does not need an " +
		"agent. The exit status is 1 if a file contains an error.",
	Example:    "acl policy validate kv-read.hcl",
	Positional: complete.PredictFiles("*"),
	Takes:      cli.AtLeast(1, "Give at least one file"),
	Action: func(in *cli.Invocation) int {
		status := 0
		for _, file := range in.Args {
			n, err := validateRules(in, file)
			if err != nil {
				status = in.Fail("%s", err)
				continue
			}
			in.UI.Output(cli.Escape(fmt.Sprintf("%s: valid, %s", file, plural.Count(n, "rule"))))
		}
		return status
	},
}

// validateRules returns the number of rules in a file.
func validateRules(in *cli.Invocation, file string) (int, error) {
	arg := "@" + file
	if file == "-" {
		arg = file
	}
	text, err := cli.DataArgument(in, arg)
	if err != nil {
		return 0, fmt.Errorf("%s: %w", file, errors.Unwrap(err))
	}
	n := 0
	err = textfile.Parse(file, text, func(text []byte) error {
		rules, err := acl.Parse(string(text))
		if err != nil {
			return fmt.Errorf("%s: %w", file, err)
		}
		// A rule for a service also gives one for its intentions, which the file does not have.
		n = len(slices.DeleteFunc(rules, func(r acl.Rule) bool { return r.Resource == acl.Intention }))
		return nil
	})
	if errors.Is(err, textfile.ErrEmpty) { // a policy may have no rules
		err = nil
	}
	return n, err
}
