package command

import (
	"cmp"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"strings"

	"github.com/hashicorp/consul/api"
)

// description collects the lines about one object. The lines have Consul's labels and widths,
// because scripts search for them. It escapes control characters in values; see clean.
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
		d.title = clean(value)
		return
	}
	fmt.Fprintf(&d.b, "%-*s%s\n", d.width, label+":", clean(value))
}

// optional is like row, but writes nothing if the value is "".
func (d *description) optional(label, value string) {
	if value != "" {
		d.row(label, value)
	}
}

// metadata writes the hash and the indexes if the user asked for them. Objects without a hash
// have nil.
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
		d.b.WriteString("   " + clean(l) + "\n")
	}
}

// text writes a label and, below it, a text with several lines.
func (d *description) text(label, text string) {
	d.b.WriteString(label + ":\n" + strings.Trim(cleanCode(text), "\n") + "\n")
}

// String returns the lines. Each ends with a line break.
func (d *description) String() string {
	if d.title == "" {
		return d.b.String()
	}
	return d.title + ":\n" + indent(d.b.String(), "   ")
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
		if name := variable(t); name != "" {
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

// asObject returns an entry of a list as an object. Fields that the entry does not have stay
// empty.
func asObject[T any](entry any) *T {
	obj := new(T)
	// The entry was read from JSON, and its fields have the types of the object's. The API module crashes if it reads null as an auth method.
	if b, _ := json.Marshal(entry); string(b) != "null" {
		_ = json.Unmarshal(b, obj)
	}
	return obj
}
