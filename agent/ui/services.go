package ui

import (
	"cmp"
	"fmt"
	"net"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"lictor/rpc/wire"
)

// This file has the page Services: the list of all services, and the page of one service with its instances.

// serviceRow is a service in the list.
type serviceRow struct {
	Name                                                                 string
	Tags, Nodes                                                          []string
	InstanceCount, InstancesPassing, InstancesWarning, InstancesCritical int
	InstancesMaintenance                                                 int // InstancesCritical includes these
	// Since is when the service got its state. It is "" if the service passes, or if the time is unknown.
	Since string
}

// Broken returns how many instances are critical without being in maintenance mode.
func (s serviceRow) Broken() int { return s.InstancesCritical - s.InstancesMaintenance }

// Status returns the worst state of the instances.
func (s serviceRow) Status() string {
	switch {
	case s.Broken() > 0:
		return wire.HealthCritical
	case s.InstancesWarning > 0:
		return wire.HealthWarning
	case s.InstancesMaintenance > 0:
		return wire.HealthMaint
	}
	return wire.HealthPassing
}

func (s serviceRow) Class() string { return stateClasses[s.Status()] }

// IsList tells the template that it shows one service, and not the list.
func (*servicePage) IsList() bool { return false }

// watchServices returns the blocking query that tells live updates when the page may have changed. They need only its index, so
// the query has a filter that matches nothing.
func watchServices(_ *visit, name string) (string, url.Values) {
	if name != "" {
		return servicePath + name, noEntries("Node.Node")
	}
	return "/v1/internal/ui/services", noEntries("Node.Node")
}

const servicePath = "/v1/health/service/"

func (u *UI) services(v *visit, name string) (any, error) {
	r, err := v.reader()
	if err != nil {
		return nil, err
	}
	if name != "" {
		return u.service(r, name)
	}
	var all []serviceRow
	if err := r.getSubject("/v1/internal/ui/services", &all); err != nil {
		return nil, err
	}
	if r.lacksCatalog() {
		return nil, r.outage.unknown("the services")
	}
	order := requestedOrder(v.r.URL, "health", "name")
	list := newList(v, all, func(a, b serviceRow) int {
		byName := cmp.Or(strings.Compare(strings.ToLower(a.Name), strings.ToLower(b.Name)), strings.Compare(a.Name, b.Name))
		if order.column == "name" {
			return order.directed(byName)
		}
		return cmp.Or(order.directed(byState(a.Status(), b.Status())), byName)
	})
	return serviceList{list, r.outage, order.heading(v.r.URL, "name"), order.heading(v.r.URL, "health")}, nil
}

// serviceList is the list of all services.
type serviceList struct {
	*listPage[serviceRow]
	Outage           *outage
	ByName, ByHealth sortHeading
}

func (s serviceRow) texts() []string { return slices.Concat([]string{s.Name}, s.Tags, s.Nodes) }

// instance is one instance of a service.
type instance struct {
	Node    struct{ Node, Address string }
	Service struct {
		ID, Service, Address string
		Port                 int
		Tags                 []string
		Meta                 map[string]string
	}
	Checks []check
	Open   bool `json:"-"` // the page shows the details at first
}

// Cause returns the check that explains the state of the instance, or nil if all checks pass.
func (i instance) Cause() *check {
	failed := failing(i.Checks)
	if len(failed) == 0 {
		return nil
	}
	return &failed[max(0, slices.IndexFunc(failed, check.IsReason))]
}

// Address returns where the instance can be reached.
func (i instance) Address() string {
	return hostPort(cmp.Or(i.Service.Address, i.Node.Address), i.Service.Port)
}

func hostPort(host string, port int) string {
	if port == 0 {
		return host
	}
	return net.JoinHostPort(host, strconv.Itoa(port))
}

func (i instance) Status() string { return worst(i.Checks) }
func (i instance) Class() string  { return stateClasses[i.Status()] }

type servicePage struct {
	Outage      *outage
	Name        string
	Class       string // the CSS class of the worst instance
	Count       int
	Failing     int // the number of failing instances, not counting those in maintenance mode
	Maintenance int
	Instances   []instance
	pagination
	DNS, Dig string
	Curl     string
}

func (u *UI) service(r *reader, name string) (any, error) {
	var list []instance
	if err := r.getSubject(servicePath+name, &list); err != nil {
		return nil, err
	}
	if len(list) == 0 {
		return nil, r.notFound(fmt.Sprintf("service %q", name))
	}
	for _, i := range list {
		markMaintenance(i.Checks)
		sortWorstFirst(i.Checks)
	}
	slices.SortFunc(list, func(a, b instance) int {
		return cmp.Or(byState(a.Status(), b.Status()), strings.Compare(a.Node.Node, b.Node.Node),
			strings.Compare(a.Service.ID, b.Service.ID))
	})
	p := &servicePage{Outage: r.outage, Name: name, Class: list[0].Class(), Count: len(list)}
	query := r.v.r.URL.Query()
	// If the URL names an instance with ?node and ?instance, that instance is open and comes first.
	for n, i := range list {
		list[n].Open = wire.SameName(i.Node.Node, query.Get("node")) && wire.SameName(i.Service.ID, query.Get("instance"))
	}
	slices.SortStableFunc(list, func(a, b instance) int { return trueFirst(a.Open, b.Open) })
	for _, i := range list {
		if status := i.Status(); isOutage(status) {
			p.Failing++
		} else if status == wire.HealthMaint {
			p.Maintenance++
		}
	}
	p.Instances, p.pagination = paginate(r.v.r.URL, list)
	p.setLookups(r.v)
	return p, nil
}

// shellSafe matches names and addresses without shell metacharacters. The name of a service is untrusted input.
var shellSafe = regexp.MustCompile(`^[A-Za-z0-9._:\[\]-]+$`)

// setLookups sets the DNS name of the service, and the dig and curl commands that look it up. It sets nothing if a name would
// not be safe in a shell.
func (p *servicePage) setLookups(v *visit) {
	safeDatacenter := v.dc == "" || shellSafe.MatchString(v.dc)
	if !shellSafe.MatchString(p.Name) || !shellSafe.MatchString(v.r.Host) || !safeDatacenter {
		return
	}
	cfg, dc, query := v.u.cfg, "", ""
	if !v.inOwnDatacenter() {
		dc, query = v.dc+".", "&dc="+v.dc
	}
	p.DNS = p.Name + ".service." + dc + cfg.Domain
	if cfg.DNSPort > 0 {
		p.Dig = fmt.Sprintf("dig @%s -p %d %s SRV", (&url.URL{Host: v.r.Host}).Hostname(), cfg.DNSPort, p.DNS)
	}
	p.Curl = fmt.Sprintf("curl '%s://%s/v1/health/service/%s?passing%s'", v.scheme(), v.r.Host, p.Name, query)
}
