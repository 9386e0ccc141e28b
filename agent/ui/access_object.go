package ui

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"lictor/agent/acl"
	"lictor/rpc/wire"
)

// This file has the page of one token, policy or role, and the question whether to delete it.

// aclObject is a token, a policy or a role. It has no field for a secret, so no page can show one by mistake.
type aclObject struct {
	ID, AccessorID, Name, Description, Rules, AuthMethod string
	Datacenters                                          []string
	Policies, Roles                                      []wire.ACLLink
	wire.ACLIdentities
	Local, Legacy        bool
	ExpirationTime       *time.Time
	CreateTime, LastUsed time.Time

	roles map[string]*aclObject // all, by ID; only in a search
	json  []byte                // as the API has sent it; only of an object that was read alone
}

// Key returns the ID in the object's addresses, and Title what people call the object.
func (o *aclObject) Key() string   { return cmp.Or(o.ID, o.AccessorID) }
func (o *aclObject) Title() string { return cmp.Or(o.Name, o.Description, o.AccessorID) }

// Anonymous reports whether the object is the token for requests without one.
func (o *aclObject) Anonymous() bool { return o.AccessorID == wire.ACLAnonymousAccessor }

// Builtin reports whether the servers have made the object, and keep it.
func (o *aclObject) Builtin() bool { return strings.HasPrefix(o.Key(), wire.ACLReservedPrefix) }

// Identities returns the rights that need no policy, in words.
func (o *aclObject) Identities() (list []string) {
	add := func(text string, datacenters ...string) {
		if len(datacenters) > 0 {
			text += " in " + strings.Join(datacenters, ", ")
		}
		list = append(list, text)
	}
	for _, s := range o.ServiceIdentities {
		add("service identity "+s.ServiceName, s.Datacenters...)
	}
	for _, n := range o.NodeIdentities {
		add("node identity "+n.NodeName, n.Datacenter)
	}
	for _, t := range o.TemplatedPolicies {
		add(strings.TrimSuffix("template "+t.TemplateName+" for "+variableOf(t), " for "), t.Datacenters...)
	}
	if o.Legacy {
		add("the rules of a legacy token")
	}
	return list
}

func variableOf(t *wire.ACLTemplatedPolicy) string {
	return cmp.Or(t.TemplateVariables, &wire.ACLTemplateVariables{}).Name
}

func linkNames(links []wire.ACLLink) []string {
	return convert(links, func(l wire.ACLLink) string { return l.Name })
}

func convert[T, U any](list []T, to func(T) U) (out []U) {
	for _, item := range list {
		out = append(out, to(item))
	}
	return out
}

// ToObject returns the address of an object, or with the ID "" that of the list.
func (s shown) ToObject(kind, id string) string {
	return s.Link("access", strings.TrimSuffix(kind+"/"+id, "/"))
}

// path returns the API's path for an object, or with the ID "" that for a new one.
func (k aclKind) path(id string) string { return strings.TrimSuffix("/v1/acl/"+k.One()+"/"+id, "/") }

// object returns an object as the datacenter of the visit has it.
func (v *visit) object(kind aclKind, id string) (*aclObject, error) {
	o := &aclObject{}
	err := v.get(kind.path(id), nil, &o.json)
	if statusOf(err) == http.StatusNotFound || denied(err) && strings.Contains(err.Error(), "token does not exist") {
		return nil, failure{http.StatusNotFound, fmt.Sprintf("There is no such %s in %s. It may have been deleted.", kind.One(), v.datacenter())}
	}
	if err != nil {
		return nil, err
	}
	return o, json.Unmarshal(o.json, o)
}

// read returns an object from the datacenter that changes it, because a copy may be behind. With orCopy, it returns the
// copy if that datacenter does not answer the visitor.
func (p *accessPage) read(v *visit, kind aclKind, id string, orCopy bool) (*aclObject, error) {
	here, errHere := v.object(kind, id)
	if p.Primary == "" || errHere == nil && here.Local {
		return here, errHere
	}
	o, err := v.in(p.Primary).object(kind, id)
	if err == nil && o.Local || err != nil && orCopy && statusOf(err) != http.StatusNotFound {
		return here, errHere
	}
	return o, err
}

// whereChanged returns the visit in the datacenter that changes an object.
func (p *accessPage) whereChanged(v *visit, local bool) *visit {
	if local {
		return v
	}
	return v.in(p.Primary)
}

// show reads an object, with its rules and who uses it.
func (p *accessPage) show(v *visit, id string, edit, ask bool) (err error) {
	if p.Object, err = p.read(v, p.Kind, id, true); err != nil {
		return err
	}
	all, err := p.readRoles(v)
	if err != nil {
		return err
	}
	if err := p.readUsers(v, all); err != nil {
		return err
	}
	if p.Question = ask && p.MayChange && !p.Object.Builtin(); p.Question || edit && p.MayChange {
		p.Last = p.isLast(v)
		if !p.Question {
			p.Form = p.form(v, p.Object)
		}
		return nil
	}
	return p.readRules(v)
}

// readRules finds the rules of the object, of its policies and identities, and of those of its roles.
func (p *accessPage) readRules(v *visit) error {
	holders := []*aclObject{p.Object}
	for _, link := range p.Object.Roles {
		holders = append(holders, cmp.Or(p.Roles[link.ID], &aclObject{}))
	}
	seen := map[string]bool{}
	for _, o := range holders {
		for _, link := range o.Policies {
			if seen[link.ID] {
				continue
			}
			seen[link.ID] = true
			policy, err := v.object(policies, link.ID)
			if statusOf(err) == http.StatusNotFound { // deleted, or not copied yet: it permits nothing
				continue
			}
			if err != nil {
				return err
			}
			p.Rules = append(p.Rules, &wire.ACLPolicy{ID: policy.ID, Name: policy.Name, Rules: policy.Rules, Datacenters: policy.Datacenters})
		}
		for _, policy := range acl.IdentityPolicies(&o.ACLIdentities) {
			policy.ID = "" // it has no page
			p.Rules = append(p.Rules, policy)
		}
	}
	return nil
}

// readUsers finds the roles and tokens that have the object.
func (p *accessPage) readUsers(v *visit, allRoles []*aclObject) error {
	id := p.Object.Key()
	ids := map[string]bool{id: true} // the object, and the roles that have it
	uses := func(o *aclObject) bool {
		return slices.ContainsFunc(slices.Concat(o.Policies, o.Roles), func(l wire.ACLLink) bool { return ids[l.ID] })
	}
	if p.Kind == tokens {
		p.Own = p.Self != nil && p.Self.AccessorID == id
		return nil
	}
	filter := url.Values{p.Kind.One(): {id}}
	for _, role := range allRoles {
		if uses(role) {
			p.InRoles, ids[role.ID], filter = append(p.InRoles, role), true, nil
		}
	}
	list, err := p.objects(v, tokens, filter)
	list = slices.DeleteFunc(list, func(t *aclObject) bool { return !uses(t) })
	p.Found, p.Own = len(list), p.Self != nil && uses(p.Self)
	p.Rows, p.turns = turn(v.r.URL, list)
	return err
}

// isLast reports whether access control could not be managed without the object, at once or when tokens expire. It
// returns false if the servers cannot tell.
func (p *accessPage) isLast(v *visit) bool {
	managers := func(without string) (all, lasting int, err error) {
		query := url.Values{"resource": {"acl"}}
		if p.Kind != tokens {
			query.Set("without", without)
		}
		var answer wire.ACLPermitted
		err = v.in(p.Primary).get(permittedPath, query, &answer)
		for _, t := range answer.Tokens {
			if t.Access == "write" && (p.Kind != tokens || t.AccessorID != without) {
				all++
				if t.ExpirationTime == nil {
					lasting++
				}
			}
		}
		return all, lasting, err
	}
	left, lasting, err := managers(p.Object.Key())
	if err != nil || lasting > 0 {
		return false
	}
	_, lasting, _ = managers("")
	return left == 0 || lasting > 0
}

// delete deletes an object, if it is still the one that the question was about.
func (p *accessPage) delete(v *visit, id string) (string, error) {
	if err := v.mayWrite(); err != nil {
		return "", err
	}
	o, err := p.read(v, p.Kind, id, false)
	if err != nil {
		return "", err
	}
	if o.Version() != v.r.PostForm.Get("version") {
		if err := p.show(v, id, false, true); err != nil {
			return "", err
		}
		return "", notSaved{failure{http.StatusConflict, "Somebody has changed this " + p.Kind.One() + " in the meantime. It was not deleted: look at it again."}, p}
	}
	return v.u.address("access", string(p.Kind), v.dc), p.whereChanged(v, o.Local).call(http.MethodDelete, p.Kind.path(o.Key()), nil, "", nil)
}
