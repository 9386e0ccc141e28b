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

type servicesPage struct {
	Services   []serviceRow
	Found, All int
	Before     string // address of the page before; "" if there is none
	After      string
}

// IsList tells the template which of the two pages it shows.
func (*servicesPage) IsList() bool { return true }
func (*servicePage) IsList() bool  { return false }

// perPage is how many rows a list has.
const perPage = 200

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
	p := &servicesPage{All: len(all)}
	list := search(v, all)
	slices.SortFunc(list, func(a, b serviceRow) int {
		return cmp.Or(byState(a.Status(), b.Status()), strings.Compare(a.Name, b.Name))
	})
	p.Found = len(list)
	p.Services, p.Before, p.After = turn(v.r.URL, list)
	return p, nil
}

func (s serviceRow) texts() []string { return slices.Concat([]string{s.Name}, s.Tags, s.Nodes) }

// row is a line of a list with a search form.
type row interface {
	Mood() string
	texts() []string // in which the search looks
}

// search removes the rows that lack the state or one of the words of the search form.
func search[R row](v *visit, rows []R) []R {
	q := v.r.URL.Query()
	mood, words := q.Get("status"), strings.Fields(strings.ToLower(q.Get("q")))
	return slices.DeleteFunc(rows, func(r R) bool {
		return mood != "" && r.Mood() != mood || slices.ContainsFunc(words, func(word string) bool {
			return !slices.ContainsFunc(r.texts(), func(text string) bool { return strings.Contains(strings.ToLower(text), word) })
		})
	})
}

// turn returns the page of a list that an address asks for, and the addresses of the pages before and after it.
func turn[T any](at *url.URL, list []T) (rows []T, before, after string) {
	page, _ := strconv.Atoi(at.Query().Get("page"))
	last := max(len(list)-1, 0) / perPage
	page = min(max(page, 0), last)
	address := func(n int) string {
		q := at.Query()
		q.Del("live")
		q.Set("page", strconv.Itoa(n))
		return "?" + q.Encode()
	}
	if page > 0 {
		before = address(page - 1)
	}
	if page < last {
		after = address(page + 1)
	}
	return list[page*perPage : min((page+1)*perPage, len(list))], before, after
}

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
	Name          string
	Mood          string // of the worst instance
	Count         int
	Failing       int // instances, without those in maintenance mode
	Maintenance   int
	Instances     []instance
	Before, After string
	DNS, Dig      string
	Curl          string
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
	p.Instances, p.Before, p.After = turn(v.r.URL, list)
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
