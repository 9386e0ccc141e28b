package config

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"strings"

	"lictor/agent/services/checks"
	"lictor/agent/services/registry"
	"lictor/agent/services/watches"
)

// errScriptsOff is the error for a check that runs a program although no setting allows that.
var errScriptsOff = errors.New(`a check that runs a program needs "enable_local_script_checks" or "enable_script_checks"`)

// inDefinition adds the name of a service or check to err, if it has one.
func inDefinition(kind, name string, err error) error {
	if name == "" {
		return err
	}
	return fmt.Errorf("%s %.64q: %w", kind, name, err)
}

// A definition that Consul accepts causes at most a warning, so that validate and a reload accept it. A definition that
// Consul refuses is a fault. In both cases a service stays registered if only one of its checks is invalid.

// services returns the services. If serviceSchema is given, keys that have no effect in this agent (such as proxy) are left out.
// If it is nil, these keys are kept, for a command that sends the services to the API.
func (b *builder) services(h Health, serviceSchema *field) []*registry.Service {
	var out []*registry.Service
	b.filterItems("services", func(n *treeNode) error {
		raw := n.raw(serviceSchema).(map[string]any)
		// The checks are parsed one by one below, so that an invalid check does not remove its service.
		delete(raw, "checks")
		delete(raw, "check")
		s, err := registry.ParseService(raw)
		if err != nil {
			return err
		}
		if ip, err := netip.ParseAddr(s.Address); err == nil && ip.IsUnspecified() {
			b.warnOfChange(replacedAddress,
				"%s: service %.64q has the address %s, which nobody can connect to; the agent registers the address of this node",
				n.place, s.Service, ip)
			s.Address = ""
		}
		s.ID = b.usableID(n, s.ID, s.Service, checks.UsableServiceID)
		if err := s.Validate(); err != nil {
			return inDefinition("service", s.Service, err)
		}
		if !isDNSLabel(s.Service) {
			b.warnf("%s: service %.64q cannot be looked up by DNS; use letters, digits, - and _", n.place, s.Service)
		}
		for _, key := range []string{"checks", "check"} { // the order decides the default IDs
			if list := n.at(key); list != nil {
				for _, item := range list.list() {
					d := b.healthCheck(item, h, fmt.Sprintf("service %.64q", s.Service))
					d.ID = b.usableID(item, d.ID, "", checks.UsableID)
					s.Checks = append(s.Checks, d)
				}
			}
		}
		s.Source = checks.SourceLocal
		out = append(out, s)
		return nil
	})
	return out
}

// checks returns the checks that stand outside of services.
func (b *builder) checks(h Health) []*checks.Definition {
	var out []*checks.Definition
	b.filterItems("checks", func(n *treeNode) error {
		name := cmp.Or(n.stringAt("name"), n.stringAt("id"))
		if name == "" && n.stringAt("service_id") == "" {
			return errors.New("Missing check name")
		}
		d := b.healthCheck(n, h, fmt.Sprintf("check %.64q", name))
		if name == "" {
			d.Name = fmt.Sprintf("Service '%s' check", d.ServiceID)
			b.faultf(fmt.Sprintf("calls it %.80q", d.Name), "%s: Missing check name", n.place)
		}
		d.ID = b.usableID(n, d.ID, d.Name, checks.UsableID)
		d.ServiceID = checks.UsableServiceID(d.ServiceID)
		out = append(out, d)
		return nil
	})
	return out
}

// healthCheck returns the definition of the check n. An invalid check is returned too, with the reason in its field Fault: the
// agent keeps it critical, because its service would look healthy without the check. owner names the check or its service in
// messages.
func (b *builder) healthCheck(n *treeNode, h Health, owner string) *checks.Definition {
	d, err := checks.Parse(n.raw(nil).(map[string]any))
	if err != nil { // keep what is needed to register the check as critical
		d = &checks.Definition{ID: n.stringAt("id"), Name: n.stringAt("name"), ServiceID: n.stringAt("service_id"),
			Token: n.stringAt("token")}
	}
	d.Source = checks.SourceLocal
	d.Fault = n.parts().fault          // set if problems.check has found a mistake in n
	if !checks.ValidStatus(d.Status) { // Consul accepts any text in files
		d.Status = ""
	}
	err = cmp.Or(err, d.Validate())
	if err == nil && d.RunsPrograms() && !h.EnableLocalScripts {
		err = errScriptsOff
	}
	switch targetErr, kinds := d.ValidateTarget(), d.Kinds(); {
	case d.Fault != "": // it was reported when the file was read
	case err != nil:
		d.Fault = err.Error()
		b.faultf(keepsCritical, "%s: %s: %w", n.place, owner, err)
	case targetErr != nil:
		b.warnf("%s: %s: %s; the agent %s", n.place, owner, targetErr, keepsCritical)
	case len(kinds) > 1:
		b.warnf("%s: %s: a check has several kinds (%s), but only the first one runs; write a separate check for each",
			n.place, owner, strings.Join(kinds, " and "))
	}
	return d
}

// usableID returns the ID for the definition n. If id is "", name serves as the ID. makeUsable returns a substitute for an ID
// that the catalog does not allow. usableID then warns and returns the substitute. Otherwise it returns id, even if that is "".
func (b *builder) usableID(n *treeNode, id, name string, makeUsable func(string) string) string {
	given := cmp.Or(id, name)
	usable := makeUsable(given)
	if usable == given {
		return id
	}
	b.warnOfChange(replacedID, "%s: the id %.64q is reserved for the servers or contains a control character; the agent uses %.64q",
		n.place, given, usable)
	return usable
}

// warnOfSharedIDs warns about checks that replace another one.
func (b *builder) warnOfSharedIDs(services []*registry.Service, standalone []*checks.Definition) {
	var ids []string
	for _, s := range services {
		_, checkIDs := s.IDs()
		ids = append(ids, checkIDs...)
	}
	for _, d := range standalone {
		ids = append(ids, cmp.Or(d.ID, d.Name))
	}
	seen := map[string]bool{}
	for _, id := range ids {
		if seen[id] {
			b.warnOnce("check "+id, "several checks have the id %.64q, and only the last one runs; give each its own id", id)
		}
		seen[id] = true
	}
}

func (b *builder) watches() []*watches.Definition {
	var out []*watches.Definition
	b.filterItems("watches", func(n *treeNode) error {
		d, err := watches.Parse(n.raw(schema().lookup("watches")).(map[string]any))
		if err == nil {
			out = append(out, d)
		}
		return err
	})
	return out
}
