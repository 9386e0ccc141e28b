package acl

import (
	"encoding/json"
	"flag"
	"maps"
	"slices"
	"strings"

	"github.com/hashicorp/consul/api"

	"lictor/command/cli"
	"lictor/internal/text/plural"
	"lictor/internal/text/shell"
)

var templatedPolicyListCommand = &cli.Command{
	Name:    "acl templated-policy list",
	Summary: "List the policy templates",
	About: "Lists the policy templates. A token can get its permissions from a template, so you do not need to write policies " +
		"for common cases.",
	Reaches: cli.TheServers,
	Define: func(fs *flag.FlagSet) cli.Action {
		out := aclFormatFlags(fs)
		return func(in *cli.Invocation) int {
			all, _, err := in.API().ACL().TemplatedPolicyList(in.QueryOptions())
			switch {
			case err != nil:
				return in.Fail("Failed to retrieve the templated policies list: %s", err)
			case out.format == "json":
				return in.PrintJSON(all, aclIndent)
			}
			for _, name := range slices.Sorted(maps.Keys(all)) {
				in.UI.Output(cli.Escape(name))
			}
			return 0
		}
	},
}

var templatedPolicyReadCommand = &cli.Command{
	Name:    "acl templated-policy read",
	Summary: "Show a policy template",
	About:   "Prints a template's variables, and how to create a token that uses the template.",
	Example: "acl templated-policy read -name=builtin/service",
	Reaches: cli.TheServers,
	Define: func(fs *flag.FlagSet) cli.Action {
		out := aclFormatFlags(fs)
		name := fs.String("name", "", "`name` of the template.")
		return func(in *cli.Invocation) int {
			if *name == "" {
				return in.Misuse("Missing required '-name' flag")
			}
			t, _, err := in.API().ACL().TemplatedPolicyReadByName(*name, in.QueryOptions())
			switch {
			case err != nil:
				return in.Fail("Error reading templated policy %q: %s", *name, err)
			case t == nil:
				return in.Fail("Templated policy not found: %q", *name)
			case out.format == "json":
				return in.PrintJSON(t, aclIndent)
			}
			return in.Print(strings.TrimSuffix(templateText(t), "\n"))
		}
	},
}

func templateText(t *api.ACLTemplatedPolicyResponse) string {
	var schema struct {
		Properties map[string]struct{ Type string }
		Required   []string
	}
	_ = json.Unmarshal([]byte(t.Schema), &schema) // a template without variables has no schema
	d := &description{width: 17}
	d.row("Name", t.TemplateName)
	d.optional("Description", t.Description)
	example := cli.Program + " acl token create -templated-policy " + shell.Word(t.TemplateName)
	if len(schema.Properties) == 0 {
		d.row("Input variables", "None")
	} else {
		d.b.WriteString("Input variables:\n")
	}
	for _, name := range slices.Sorted(maps.Keys(schema.Properties)) {
		need := "Optional"
		if slices.Contains(schema.Required, name) {
			need = "Required"
			example += " -var " + shell.Word(name+":web")
		}
		d.b.WriteString("\t" + cli.Escape(cli.UpperFirst(name)+": "+cli.UpperFirst(schema.Properties[name].Type)+" - "+need) + "\n")
	}
	d.b.WriteString("Example usage:\n\t" + cli.Escape(example) + "\n")
	return d.String()
}

var templatedPolicyPreviewCommand = &cli.Command{
	Name:    "acl templated-policy preview",
	Summary: "Show the rules that a template generates",
	About:   "Prints the rules that a token gets from a template.",
	Example: "acl templated-policy preview -name=builtin/service -var=name:web",
	Reaches: cli.TheServers,
	Define: func(fs *flag.FlagSet) cli.Action {
		out := aclFormatFlags(fs)
		name := fs.String("name", "", "`name` of the template.")
		file := fs.String("file", "", "A `file` with one template and its variables.")
		vars := registerVar(fs)
		return func(in *cli.Invocation) int {
			if *name == "" && *file == "" {
				return in.Misuse("Specify the template with -name or -file")
			}
			templates, err := templatesFrom(*name, *file, *vars)
			if err != nil {
				return in.Fail("%s", err)
			}
			if len(templates) > 1 {
				return in.Fail("%s contains %s: use a file with exactly one", *file, plural.Count(len(templates), "template"))
			}
			p, _, err := in.API().ACL().TemplatedPolicyPreview(templates[0], nil)
			if err != nil {
				return in.Fail("Failed to generate the templated policy preview: %s", err)
			}
			return aclPolicies().print(in, out, p)
		}
	},
}
