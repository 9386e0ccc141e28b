package report

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
)

// Changes says what differs from an earlier report.
type Changes struct {
	Since time.Time
	List  []Finding
}

// Parse reads what Report.JSON has written.
func Parse(b []byte) (*Report, error) {
	var r Report
	err := json.Unmarshal(b, &r)
	var syntax *json.SyntaxError
	switch {
	case errors.As(err, &syntax):
		return nil, fmt.Errorf("it is not JSON, or not complete (at byte %d)", syntax.Offset)
	case r.Format != format && strings.HasPrefix(r.Format, strings.TrimRight(format, "0123456789")):
		return nil, errors.New("it is a report in the format of a newer version")
	case r.Format != format:
		return nil, errors.New("it is not an encryption report")
	case err != nil || r.Time.IsZero() || r.Result == "" || len(r.Members) == 0 || len(r.Channels) == 0:
		return nil, errors.New("it is a damaged report")
	}
	return &r, nil
}

// Compare sets Changes. It returns an error if old is a report of another cluster. Many clusters use the same names, so the two
// reports must share a cluster ID or a member's ID.
func (r *Report) Compare(old *Report) error {
	known := setOf(old.ids())
	if !slices.ContainsFunc(r.ids(), func(id string) bool { return id != "" && known[id] }) {
		return errors.New("it is the report of another cluster: the two have neither a cluster ID nor the ID of a member in common")
	}
	c := &Changes{Since: old.Time}
	c.changed("The result for the cluster", string(old.Result), string(r.Result), "")
	c.members(old, r)
	c.channels(old, r)
	c.sets("Datacenter", old.datacenterNames(), r.datacenterNames())
	c.keys(old, r)
	c.certificates(old, r)
	c.List = merged(c.List)
	r.Changes = c
	return nil
}

func (r *Report) ids() (list []string) {
	for _, d := range r.Datacenters {
		list = append(list, d.ClusterID)
	}
	for _, m := range r.Members {
		list = append(list, m.ID)
	}
	return list
}

func (r *Report) datacenterNames() (list []string) {
	for _, d := range r.Datacenters {
		list = append(list, d.Name)
	}
	return list
}

func (c *Changes) changed(what, from, to, member string) {
	if from != to {
		note(&c.List, fmt.Sprintf("%s was “%s”, and is now “%s”", what, orUnknown(from), orUnknown(to)), member)
	}
}

// sets notes the elements that are in only one of the lists. The text says "listed", because an element that a report lacks may
// still exist on a member that did not answer.
func (c *Changes) sets(what string, old, now []string) {
	was, is := setOf(old), setOf(now)
	for _, s := range now {
		if !was[s] {
			note(&c.List, what+" newly listed: "+s, "")
		}
	}
	for _, s := range old {
		if !is[s] {
			note(&c.List, what+" no longer listed: "+s, "")
		}
	}
}

func (c *Changes) members(old, now *Report) {
	before := map[string]Member{}
	for _, m := range old.Members {
		before[m.Name] = m
	}
	for _, m := range now.Members {
		was, known := before[m.Name]
		delete(before, m.Name)
		if !known {
			note(&c.List, "The member is new, and its result is “"+string(m.Result)+"”", m.Name)
			continue
		}
		if was.ID != m.ID && was.ID != "" && m.ID != "" {
			note(&c.List, "Another agent has this name now", m.Name)
		}
		c.changed("The result", string(was.Result), string(m.Result), m.Name)
		c.changed("The program", was.Program, m.Program, m.Name)
		c.changed("The cryptographic module", was.Module, m.Module, m.Name)
	}
	for name := range before {
		note(&c.List, "The member is no longer listed", name)
	}
}

func (c *Changes) channels(old, now *Report) {
	before := map[[2]string]Properties{}
	for _, ch := range old.Channels {
		for _, u := range ch.Uses {
			for _, m := range u.Members {
				before[[2]string{ch.Name, m}] = u.Properties
			}
		}
	}
	for _, ch := range now.Channels {
		for _, u := range ch.Uses {
			for _, m := range u.Members {
				was, known := before[[2]string{ch.Name, m}]
				if !known {
					continue
				}
				c.changed(ch.Name, string(was.Protection), string(u.Protection), m)
				if was.Protection != u.Protection {
					continue // all else follows from that
				}
				for i, f := range u.facts() {
					c.changed(ch.Name+": "+strings.ToLower(f[0]), was.facts()[i][1], f[1], m)
				}
			}
		}
	}
}

func (c *Changes) keys(old, now *Report) {
	names := func(r *Report) (list []string) {
		for _, k := range r.Keys {
			list = append(list, k.Fingerprint)
		}
		return list
	}
	c.sets("Gossip key", names(old), names(now))
	before := map[string]Key{}
	for _, k := range old.Keys {
		before[k.Fingerprint] = k
	}
	for _, k := range now.Keys {
		accepted, primary := setOf(before[k.Fingerprint].Accepted), setOf(before[k.Fingerprint].Primary)
		for _, m := range k.Primary {
			if accepted[m] && !primary[m] {
				note(&c.List, "The member now encrypts with the gossip key "+k.Fingerprint, m)
			}
		}
	}
}

func (c *Changes) certificates(old, now *Report) {
	// split returns the descriptions of a report's CAs, and the certificates of its members by use and member name.
	split := func(r *Report) (cas []string, ofMembers map[[2]string]Certificate) {
		ofMembers = map[[2]string]Certificate{}
		for _, cert := range r.Certificates {
			if cert.Kind != kindMember {
				cas = append(cas, fmt.Sprintf("%s (key ID %s, ends %s)", cert.Subject, cert.KeyID, date(cert.NotAfter)))
				continue
			}
			for _, use := range cert.Uses {
				for _, m := range cert.Members {
					ofMembers[[2]string{use, m}] = cert
				}
			}
		}
		return cas, ofMembers
	}
	oldCAs, before := split(old)
	cas, after := split(now)
	c.sets("CA", oldCAs, cas)
	wasMember := map[string]bool{}
	for _, m := range old.Members {
		wasMember[m.Name] = true
	}
	for _, m := range now.Members {
		if !wasMember[m.Name] {
			continue
		}
		for _, use := range []string{"RPC", "HTTPS"} {
			was, is := before[[2]string{use, m.Name}], after[[2]string{use, m.Name}]
			what := "The certificate for " + use
			switch {
			case was.Fingerprint == is.Fingerprint:
			case was.Fingerprint == "":
				note(&c.List, what+" is newly listed", m.Name)
			case is.Fingerprint == "":
				note(&c.List, what+" is no longer listed", m.Name)
			case was.Issuer == is.Issuer && was.SignerID == is.SignerID && was.Key == is.Key:
				note(&c.List, what+" was replaced by one of the same kind, from the same CA", m.Name)
			default:
				note(&c.List, fmt.Sprintf("%s was replaced by one with an %s key, from %s", what, is.Key, is.issuer()), m.Name)
			}
		}
	}
}
