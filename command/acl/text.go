package acl

import (
	"cmp"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"strings"

	"github.com/hashicorp/consul/api"

	"lictor/command/cli"
)

// description collects the lines about one object. The lines have Consul's labels and widths,
// because scripts search for them. It escapes control characters in values; see cli.Escape.
type description struct {
	meta    bool   // also write the hash and the indexes
	width   int    // of the column with labels
	heading string // label of the line that becomes the heading, or ""

	title string // value of the heading
	b     strings.Builder
}

// row writes a line with a label and a value.
func (d *description) row(label, value string) {
	if label == d.heading {
		d.title = cli.Escape(value)
		return
	}
	fmt.Fprintf(&d.b, "%-*s%s\n", d.width, label+":", cli.Escape(value))
}

// optional is like row, but writes nothing if the value is "".
func (d *description) optional(label, value string) {
	if value != "" {
		d.row(label, value)
	}
}

// metadata writes the hash and the indexes if the user asked for them. hash is nil for objects without one.
func (d *description) metadata(hash []byte, created, modified uint64) {
	if !d.meta {
		return
	}
	d.optional("Hash", hex.EncodeToString(hash))
	d.row("Create Index", fmt.Sprint(created))
	d.row("Modify Index", fmt.Sprint(modified))
}

// section writes a label and, below it, indented lines. It writes nothing if there are none.
func (d *description) section(label string, lines []string) {
	if len(lines) == 0 {
		return
	}
	d.b.WriteString(label + ":\n")
	for _, l := range lines {
		d.b.WriteString("   " + cli.Escape(l) + "\n")
	}
}

// text writes a label and, below it, a text with several lines.
func (d *description) text(label, text string) {
	d.b.WriteString(label + ":\n" + strings.Trim(cli.EscapeCode(text), "\n") + "\n")
}

// String returns the lines. Each ends with a line break.
func (d *description) String() string {
	if d.title == "" {
		return d.b.String()
	}
	return d.title + ":\n" + cli.Indent(d.b.String(), "   ")
}

// rights writes the policies, roles and identities of a token or a role.
func (d *description) rights(r aclRights) {
	d.section("Policies", linkLines(r.policies))
	d.section("Roles", linkLines(r.roles))
	var services, nodes, templates []string
	for _, s := range r.services {
		services = append(services, fmt.Sprintf("%s (Datacenters: %s)", s.ServiceName, datacenters(s.Datacenters)))
	}
	for _, n := range r.nodes {
		nodes = append(nodes, fmt.Sprintf("%s (Datacenter: %s)", n.NodeName, n.Datacenter))
	}
	for _, t := range r.templates {
		templates = append(templates, t.TemplateName)
		if name := nameVariable(t); name != "" {
			templates = append(templates, "   Name: "+name)
		}
		templates = append(templates, "   Datacenters: "+datacenters(t.Datacenters))
	}
	d.section("Service Identities", services)
	d.section("Node Identities", nodes)
	d.section("Templated Policies", templates)
}

func linkLines(links []*api.ACLLink) []string {
	var lines []string
	for _, l := range links {
		lines = append(lines, l.ID+" - "+l.Name)
	}
	return lines
}

// datacenters returns the names in one line, or "all" if there are none.
func datacenters(names []string) string { return cmp.Or(strings.Join(names, ", "), "all") }

// asObject converts a list entry to the full object type. Fields that the entry does not have stay empty.
func asObject[T any](entry any) *T {
	obj := new(T)
	// The conversion cannot fail: the entry was decoded from JSON, and its fields have the same types as the object's. null
	// is skipped, because the API module panics if it decodes null into an auth method.
	if b, _ := json.Marshal(entry); string(b) != "null" {
		_ = json.Unmarshal(b, obj)
	}
	return obj
}
