package command

import (
	"encoding/json"
	"flag"
	"maps"
	"slices"
	"strings"

	"github.com/hashicorp/consul/api"

	"lictor/plural"
	"lictor/rpc/wire"
)

var templatedPolicyListCommand = &command{
	name:     "acl templated-policy list",
	synopsis: "List the templates of policies",
	about:    "Lists the templates of policies. A token can have the rights of a template, so you need no policy for common purposes.",
	reaches:  theServers,
	define: func(fs *flag.FlagSet) action {
		out := aclFormatFlags(fs)
		return func(in *invocation) int {
			all, _, err := in.api().ACL().TemplatedPolicyList(in.query())
			switch {
			case err != nil:
				return in.fail("Failed to retrieve the templated policies list: %s", err)
			case out.format == "json":
				return in.printJSON(all, aclIndent)
			}
			for _, name := range slices.Sorted(maps.Keys(all)) {
				in.ui.Output(clean(name))
			}
			return 0
		}
	},
}

var templatedPolicyReadCommand = &command{
	name:     "acl templated-policy read",
	synopsis: "Show a template of policies",
	about:    "Prints which variables a template has, and how to give a token its rights.",
	example:  "acl templated-policy read -name=builtin/service",
	reaches:  theServers,
	define: func(fs *flag.FlagSet) action {
		out := aclFormatFlags(fs)
		name := fs.String("name", "", "`name` of the template.")
		return func(in *invocation) int {
			if *name == "" {
				return in.misuse("Missing required '-name' flag")
			}
			t, _, err := in.api().ACL().TemplatedPolicyReadByName(*name, in.query())
			switch {
			case err != nil:
				return in.fail("Error reading templated policy %q: %s", *name, err)
			case t == nil:
				return in.fail("Templated policy not found: %q", *name)
			case out.format == "json":
				return in.printJSON(t, aclIndent)
			}
			return in.print(strings.TrimSuffix(templateText(t), "\n"))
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

var templatedPolicyPreviewCommand = &command{
	name:     "acl templated-policy preview",
	synopsis: "Show the rules that a template gives",
	about:    "Prints the rules that a token gets from a template.",
	example:  "acl templated-policy preview -name=builtin/service -var=name:web",
	reaches:  theServers,
	define: func(fs *flag.FlagSet) action {
		out := aclFormatFlags(fs)
		name := fs.String("name", "", "`name` of the template.")
		file := fs.String("file", "", "A `file` with one template and its variables.")
		vars := registerVar(fs)
		return func(in *invocation) int {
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
			p, _, err := in.api().ACL().TemplatedPolicyPreview(templates[0], nil)
			if err != nil {
				return in.fail("Failed to generate the templated policy preview: %s", err)
			}
			return aclPolicies().print(in, out, p)
		}
	},
}
