package report

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
)

// This file compares a report with an earlier report of the same cluster, and lists the differences.

// Changes says what differs from an earlier report.
type Changes struct {
	Since time.Time
	List  []Finding
}

// Parse reads what Report.JSON has written.
func Parse(b []byte) (*Report, error) {
	var r Report
	err := json.Unmarshal(b, &r)
	switch syntax, isSyntax := errors.AsType[*json.SyntaxError](err); {
	case isSyntax:
		return nil, fmt.Errorf("it is not JSON, or not complete (at byte %d)", syntax.Offset)
	case r.Format != format && strings.HasPrefix(r.Format, formatPrefix):
		return nil, errors.New("it is a report in the format of a newer version")
	case r.Format != format:
		return nil, errors.New("it is not an encryption report")
	case err != nil || r.Time.IsZero() || r.Result == "" || len(r.Members) == 0 || len(r.Channels) == 0:
		return nil, errors.New("it is a damaged report")
	}
	return &r, nil
}

// Compare sets Changes. It returns an error if the older report is of another cluster. Many clusters use the same names, so the two
// reports must share a cluster ID or a member's ID.
func (r *Report) Compare(older *Report) error {
	known := setOf(older.ids())
	if !slices.ContainsFunc(r.ids(), func(id string) bool { return id != "" && known[id] }) {
		return errors.New("it is the report of another cluster: the two have neither a cluster ID nor the ID of a member in common")
	}
	c := &Changes{Since: older.Time}
	c.addIfChanged("The result for the cluster", string(older.Result), string(r.Result), "")
	c.compareMembers(older, r)
	c.compareChannels(older, r)
	c.compareSets("Datacenter", older.datacenterNames(), r.datacenterNames())
	c.compareKeys(older, r)
	c.compareCertificates(older, r)
	c.List = mergeFindings(c.List)
	r.Changes = c
	return nil
}

// ids returns the cluster IDs and the member IDs in the report. Some may be "".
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

func (c *Changes) addIfChanged(what, oldValue, newValue, member string) {
	if oldValue != newValue {
		addFinding(&c.List, fmt.Sprintf("%s was “%s”, and is now “%s”", what, orUnknown(oldValue), orUnknown(newValue)), member)
	}
}

// compareSets reports the elements that are in only one of the lists. The text says "listed", because an element that a report lacks may
// still exist on a member that did not answer.
func (c *Changes) compareSets(what string, older, newer []string) {
	inOlder, inNewer := setOf(older), setOf(newer)
	for _, s := range newer {
		if !inOlder[s] {
			addFinding(&c.List, what+" newly listed: "+s, "")
		}
	}
	for _, s := range older {
		if !inNewer[s] {
			addFinding(&c.List, what+" no longer listed: "+s, "")
		}
	}
}

// compareMembers reports the members that are new or gone, and the changes of the other members.
func (c *Changes) compareMembers(older, newer *Report) {
	before := map[string]Member{}
	for _, m := range older.Members {
		before[m.Name] = m
	}
	for _, m := range newer.Members {
		previous, known := before[m.Name]
		delete(before, m.Name)
		if !known {
			addFinding(&c.List, "The member is new, and its result is “"+string(m.Result)+"”", m.Name)
			continue
		}
		if previous.ID != m.ID && previous.ID != "" && m.ID != "" {
			addFinding(&c.List, "Another agent has this name now", m.Name)
		}
		c.addIfChanged("The result", string(previous.Result), string(m.Result), m.Name)
		c.addIfChanged("The program", previous.Program, m.Program, m.Name)
		c.addIfChanged("The cryptographic module", previous.Module, m.Module, m.Name)
	}
	for name := range before { // the loop above has deleted the members that are still listed
		addFinding(&c.List, "The member is no longer listed", name)
	}
}

// compareChannels reports how the channels of each member have changed. It skips a channel that only one report has for the member.
func (c *Changes) compareChannels(older, newer *Report) {
	type memberChannel struct{ channel, member string }
	before := map[memberChannel]Properties{}
	for _, ch := range older.Channels {
		for _, u := range ch.Uses {
			for _, m := range u.Members {
				before[memberChannel{ch.Name, m}] = u.Properties
			}
		}
	}
	for _, ch := range newer.Channels {
		for _, u := range ch.Uses {
			for _, m := range u.Members {
				previous, known := before[memberChannel{ch.Name, m}]
				if !known {
					continue
				}
				c.addIfChanged(ch.Name, string(previous.Protection), string(u.Protection), m)
				if previous.Protection != u.Protection {
					continue // the other properties change with the protection, and are not listed
				}
				oldFacts := previous.facts() // the same names in the same order as u.facts()
				for i, f := range u.facts() {
					c.addIfChanged(ch.Name+": "+strings.ToLower(f.name), oldFacts[i].value, f.value, m)
				}
			}
		}
	}
}

// compareKeys reports the gossip keys that are new or gone, and the members that encrypt with a key that they only accepted before.
func (c *Changes) compareKeys(older, newer *Report) {
	names := func(r *Report) (list []string) {
		for _, k := range r.Keys {
			list = append(list, k.Fingerprint)
		}
		return list
	}
	c.compareSets("Gossip key", names(older), names(newer))
	before := map[string]Key{}
	for _, k := range older.Keys {
		before[k.Fingerprint] = k
	}
	for _, k := range newer.Keys {
		oldEntry := before[k.Fingerprint] // empty if the key is new
		acceptedBefore, encryptedBefore := setOf(oldEntry.Accepted), setOf(oldEntry.Primary)
		for _, m := range k.Primary { // the members that encrypt with the key
			if acceptedBefore[m] && !encryptedBefore[m] {
				addFinding(&c.List, "The member now encrypts with the gossip key "+k.Fingerprint, m)
			}
		}
	}
}

// compareCertificates reports the CAs that are new or gone, and the changed certificates of the members that are in both reports.
func (c *Changes) compareCertificates(older, newer *Report) {
	type memberUse struct{ use, member string } // use is "RPC" or "HTTPS"
	// split returns the descriptions of a report's CAs, and the certificates of its members by use and member name.
	split := func(r *Report) (cas []string, ofMembers map[memberUse]Certificate) {
		ofMembers = map[memberUse]Certificate{}
		for _, cert := range r.Certificates {
			if cert.Kind != kindMember {
				cas = append(cas, fmt.Sprintf("%s (key ID %s, expires %s)", cert.Subject, cert.KeyID, date(cert.NotAfter)))
				continue
			}
			for _, use := range cert.Uses {
				for _, m := range cert.Members {
					ofMembers[memberUse{use, m}] = cert
				}
			}
		}
		return cas, ofMembers
	}
	oldCAs, before := split(older)
	cas, after := split(newer)
	c.compareSets("CA", oldCAs, cas)
	wasMember := map[string]bool{}
	for _, m := range older.Members {
		wasMember[m.Name] = true
	}
	for _, m := range newer.Members {
		if !wasMember[m.Name] {
			continue
		}
		for _, use := range []string{"RPC", "HTTPS"} {
			previous, current := before[memberUse{use, m.Name}], after[memberUse{use, m.Name}]
			what := "The certificate for " + use
			sameCA := previous.Issuer == current.Issuer && previous.SignerID == current.SignerID
			sameKindOfKey := previous.Key == current.Key // Key names the algorithm and the size, and is not the key itself
			switch {
			case previous.Fingerprint == current.Fingerprint:
			case previous.Fingerprint == "":
				addFinding(&c.List, what+" is newly listed", m.Name)
			case current.Fingerprint == "":
				addFinding(&c.List, what+" is no longer listed", m.Name)
			case sameCA && sameKindOfKey:
				addFinding(&c.List, what+" was replaced by one of the same kind, from the same CA", m.Name)
			default:
				addFinding(&c.List, fmt.Sprintf("%s was replaced by one with an %s key, from %s", what, current.Key, current.issuer()), m.Name)
			}
		}
	}
}
