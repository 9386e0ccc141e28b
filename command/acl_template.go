package command

import (
	"encoding/json"
	"flag"
	"maps"
	"slices"
	"strings"

	"github.com/hashicorp/consul/api"
	"github.com/posener/complete"

	"lictor/plural"
	"lictor/rpc/wire"
)

// templateCommand returns a command with the parts that all commands for templates share.
func templateCommand(verb, synopsis, about, example string, define func(fs *flag.FlagSet, out *aclFormat) action) *command {
	name := "acl templated-policy " + verb
	return &command{
		name: name, synopsis: synopsis, about: about, example: strings.TrimSpace(name + " " + example),
		usesAPI: true, picksServer: true,
		values: complete.Flags{"-format": complete.PredictSet("pretty", "json")},
		define: func(fs *flag.FlagSet) action {
			out := &aclFormat{}
			out.register(fs)
			return define(fs, out)
		},
	}
}

func templatedPolicyListCommand() *command {
	about := "Lists the templates of policies. A token can have the rights of a template, so you need no policy for common purposes."
	return templateCommand("list", "List the templates of policies", about, "", func(_ *flag.FlagSet, out *aclFormat) action {
		return askAPI(func(in *invocation, c *httpClient) int {
			all, _, err := c.api.ACL().TemplatedPolicyList(in.query())
			switch {
			case err != nil:
				return in.fail("Failed to retrieve the templated policies list: %s", c.explain(err))
			case out.format == "json":
				return in.printIndented(all, aclIndent)
			}
			for _, name := range slices.Sorted(maps.Keys(all)) {
				in.ui.Output(clean(name))
			}
			return 0
		})
	})
}

func templatedPolicyReadCommand() *command {
	about := "Prints which variables a template has, and how to give a token its rights."
	return templateCommand("read", "Show a template of policies", about, "-name=builtin/service", func(fs *flag.FlagSet, out *aclFormat) action {
		name := fs.String("name", "", "`name` of the template.")
		return askAPI(func(in *invocation, c *httpClient) int {
			if *name == "" {
				return in.misuse("Missing required '-name' flag")
			}
			t, _, err := c.api.ACL().TemplatedPolicyReadByName(*name, in.query())
			switch {
			case err != nil:
				return in.fail("Error reading templated policy %q: %s", *name, c.explain(err))
			case t == nil:
				return in.fail("Templated policy not found: %q", *name)
			case out.format == "json":
				return in.printIndented(t, aclIndent)
			}
			in.ui.Output(strings.TrimSuffix(templateText(t), "\n"))
			return 0
		})
	})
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
	example := program + " acl token create -templated-policy " + wire.ShellWord(t.TemplateName)
	if len(schema.Properties) == 0 {
		d.row("Input variables", "None")
	} else {
		d.b.WriteString("Input variables:\n")
	}
	for _, name := range slices.Sorted(maps.Keys(schema.Properties)) {
		need := "Optional"
		if slices.Contains(schema.Required, name) {
			need = "Required"
			example += " -var " + wire.ShellWord(name+":web")
		}
		d.b.WriteString("\t" + clean(upperFirst(name)+": "+upperFirst(schema.Properties[name].Type)+" - "+need) + "\n")
	}
	d.b.WriteString("Example usage:\n\t" + clean(example) + "\n")
	return d.String()
}

func templatedPolicyPreviewCommand() *command {
	about := "Prints the rules that a token gets from a template."
	example := "-name=builtin/service -var=name:web"
	return templateCommand("preview", "Show the rules that a template gives", about, example, func(fs *flag.FlagSet, out *aclFormat) action {
		name := fs.String("name", "", "`name` of the template.")
		file := fs.String("file", "", "A `file` with one template and its variables.")
		vars := registerVar(fs)
		return askAPI(func(in *invocation, c *httpClient) int {
			if *name == "" && *file == "" {
				return in.misuse("Give the template with -name or -file")
			}
			templates, err := templatesFrom(*name, *file, *vars)
			if err != nil {
				return in.fail("%s", err)
			}
			if len(templates) > 1 {
				return in.fail("%s has %s: give a file with exactly one", *file, plural.Count(len(templates), "template"))
			}
			p, _, err := c.api.ACL().TemplatedPolicyPreview(templates[0], nil)
			if err != nil {
				return in.fail("Failed to generate the templated policy preview: %s", c.explain(err))
			}
			return aclPolicies().print(in, out, p)
		})
	})
}
