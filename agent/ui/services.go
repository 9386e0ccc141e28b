package ui

import (
	"cmp"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"lictor/rpc/wire"
)

// serviceRow is a service in the list.
type serviceRow struct {
	Name                                                                 string
	Tags, Nodes                                                          []string
	InstanceCount, InstancesPassing, InstancesWarning, InstancesCritical int
	InstancesMaintenance                                                 int    // of the critical ones
	Since                                                                string // when the service got its state; "" if it passes, or if that is unknown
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

func (s serviceRow) Mood() string { return moods[s.Status()] }

// IsList tells the template which of the two pages it shows.
func (*servicePage) IsList() bool { return false }

func servicesNews(_ *visit, name string) (string, url.Values) {
	if name != "" {
		return servicePath + name, without("Node.Node")
	}
	return "/v1/internal/ui/services", without("Node.Node")
}

const servicePath = "/v1/health/service/"

func (u *UI) services(v *visit, name string) (any, error) {
	if name != "" {
		return u.service(v, name)
	}
	var all []serviceRow
	if err := v.get("/v1/internal/ui/services", nil, &all); err != nil {
		return nil, err
	}
	return newList(v, all, func(a, b serviceRow) int {
		return cmp.Or(byState(a.Status(), b.Status()), strings.Compare(a.Name, b.Name))
	}), nil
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
func (i instance) Mood() string   { return moods[i.Status()] }

type servicePage struct {
	Name        string
	Mood        string // of the worst instance
	Count       int
	Failing     int // instances, without those in maintenance mode
	Maintenance int
	Instances   []instance
	turns
	DNS, Dig string
	Curl     string
}

func (u *UI) service(v *visit, name string) (any, error) {
	var list []instance
	if err := v.get(servicePath+name, nil, &list); err != nil {
		return nil, err
	}
	if len(list) == 0 {
		return nil, failure{http.StatusNotFound, fmt.Sprintf("There is no service %q.", name)}
	}
	for _, i := range list {
		markMaintenance(i.Checks)
		worstFirst(i.Checks)
	}
	slices.SortFunc(list, func(a, b instance) int {
		return cmp.Or(byState(a.Status(), b.Status()), strings.Compare(a.Node.Node, b.Node.Node), strings.Compare(a.Service.ID, b.Service.ID))
	})
	p := &servicePage{Name: name, Mood: list[0].Mood(), Count: len(list)}
	for _, i := range list {
		if status := i.Status(); isOutage(status) {
			p.Failing++
		} else if status == wire.HealthMaint {
			p.Maintenance++
		}
	}
	p.Instances, p.turns = turn(v.r.URL, list)
	p.reach(v)
	return p, nil
}

// plain matches names and addresses that mean nothing to a shell. Anybody may have chosen the name of a service.
var plain = regexp.MustCompile(`^[A-Za-z0-9._:\[\]-]+$`)

// reach sets how to find the service, in words that somebody may copy into a shell.
func (p *servicePage) reach(v *visit) {
	if !plain.MatchString(p.Name) || !plain.MatchString(v.r.Host) || v.dc != "" && !plain.MatchString(v.dc) {
		return
	}
	cfg, dc, query := v.u.cfg, "", ""
	if !v.atHome() {
		dc, query = v.dc+".", "&dc="+v.dc
	}
	p.DNS = p.Name + ".service." + dc + cfg.Domain
	if cfg.DNSPort > 0 {
		p.Dig = fmt.Sprintf("dig @%s -p %d %s SRV", (&url.URL{Host: v.r.Host}).Hostname(), cfg.DNSPort, p.DNS)
	}
	p.Curl = fmt.Sprintf("curl '%s://%s/v1/health/service/%s?passing%s'", v.scheme(), v.r.Host, p.Name, query)
}
