package ui

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"lictor/agent/acl"
	"lictor/rpc/wire"
)

// This file has the page of one token, policy or role, and the confirmation before such an object is deleted.

// aclObject is a token, a policy or a role. It has no field for a secret, so no page can show one by mistake.
type aclObject struct {
	ID, AccessorID, Name, Description, Rules, AuthMethod string
	Hash                                                 string // in base64
	Datacenters                                          []string
	Policies, Roles                                      []wire.ACLLink
	wire.ACLIdentities
	Local, Legacy        bool
	ExpirationTime       *time.Time
	CreateTime, LastUsed time.Time

	roles map[string]*aclObject // all roles, by ID; set only in a search
	json  []byte                // the raw answer of the API; not set for the entries of a list
}

// Key returns the ID that is used in the object's URLs. Title returns the object's name for people.
func (o *aclObject) Key() string   { return cmp.Or(o.ID, o.AccessorID) }
func (o *aclObject) Title() string { return cmp.Or(o.Name, o.Description, o.AccessorID) }

// Anonymous reports whether the object is the anonymous token, which requests without a token use.
func (o *aclObject) Anonymous() bool { return o.AccessorID == wire.ACLAnonymousAccessor }

// Builtin reports whether the object is built in: the servers create it, and it cannot be deleted.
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

func convert[T, U any](list []T, f func(T) U) (out []U) {
	for _, item := range list {
		out = append(out, f(item))
	}
	return out
}

// ToObject returns the URL of an object's page or, if id is "", the URL of the list.
func (s pageData) ToObject(kind, id string) string {
	return s.Link("access", strings.TrimSuffix(kind+"/"+id, "/"))
}

// path returns the API path of an object or, if id is "", the path that creates an object.
func (k aclKind) path(id string) string { return strings.TrimSuffix("/v1/acl/"+k.One()+"/"+id, "/") }

// object returns an object as the datacenter of the visit has it.
func (v *visit) object(kind aclKind, id string) (*aclObject, error) {
	o := &aclObject{}
	err := v.get(kind.path(id), nil, &o.json)
	tokenIsMissing := denied(err) && errors.Is(err, errNoSuchToken)
	if statusOf(err) == http.StatusNotFound || tokenIsMissing {
		return nil,
			failure{http.StatusNotFound, fmt.Sprintf("There is no such %s in %s. It may have been deleted.", kind.One(), v.datacenter())}
	}
	if err != nil {
		return nil, err
	}
	return o, json.Unmarshal(o.json, o)
}

// onPrimaryError says what read does if its request to the primary datacenter fails.
type onPrimaryError uint8

const (
	returnError onPrimaryError = iota
	returnReplica
)

// read returns an object from the datacenter that accepts writes to it, because a replica may be stale. That is the primary datacenter,
// except for local tokens.
func (p *accessPage) read(v *visit, kind aclKind, id string, onError onPrimaryError) (*aclObject, error) {
	replica, replicaErr := v.object(kind, id)
	isLocalToken := replicaErr == nil && replica.Local
	visitsPrimary := p.Primary == ""
	if visitsPrimary || isLocalToken {
		return replica, replicaErr
	}
	o, err := v.inDatacenter(p.Primary).object(kind, id)
	isLocalToPrimary := err == nil && o.Local // such a token is not valid in the datacenter of the visit
	useReplica := onError == returnReplica && err != nil && statusOf(err) != http.StatusNotFound
	if isLocalToPrimary || useReplica {
		return replica, replicaErr
	}
	return o, err
}

// writeTarget returns the visit for the datacenter that accepts writes to an object.
func (p *accessPage) writeTarget(v *visit, isLocalToken bool) *visit {
	if isLocalToken {
		return v
	}
	return v.inDatacenter(p.Primary)
}

// intent is what a visitor wants to do with an object. With neither field set, the visitor only looks at it.
type intent struct{ edit, delete bool }

// show loads an object with the roles and tokens that use it. It adds the confirmation of a deletion or the form, as the visitor wants,
// and otherwise the object's rules. A visitor who may not make the change gets the rules instead.
func (p *accessPage) show(v *visit, id string, wanted intent) (err error) {
	p.Object, err = p.read(v, p.Kind, id, returnReplica)
	if err != nil {
		return err
	}
	allRoles, err := p.readRoles(v)
	if err != nil {
		return err
	}
	if err := p.readUsers(v, allRoles); err != nil {
		return err
	}
	p.ConfirmDelete = wanted.delete && p.MayChange && !p.Object.Builtin()
	switch {
	case p.ConfirmDelete:
		p.Last = p.isNeededToManageACLs(v)
	case wanted.edit && p.MayChange:
		p.Last = p.isNeededToManageACLs(v)
		p.Form = p.form(v, p.Object)
	default:
		return p.readRules(v)
	}
	return nil
}

// readRules collects the rules of all policies and identities that the object has, directly or through its roles.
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
			if statusOf(err) == http.StatusNotFound { // deleted, or not replicated yet: the policy permits nothing
				continue
			}
			if err != nil {
				return err
			}
			p.Rules = append(p.Rules,
				&wire.ACLPolicy{ID: policy.ID, Name: policy.Name, Rules: policy.Rules, Datacenters: policy.Datacenters})
		}
		for _, policy := range acl.IdentityPolicies(&o.ACLIdentities) {
			policy.ID = "" // it has no page
			p.Rules = append(p.Rules, policy)
		}
	}
	return nil
}

// readUsers finds the roles and tokens that link to the object. It sets p.Own if the visitor's token is one of them, or is the object.
func (p *accessPage) readUsers(v *visit, allRoles []*aclObject) error {
	id := p.Object.Key()
	ids := map[string]bool{id: true} // the object, and the roles that link to it
	linksToObject := func(o *aclObject) bool {
		return slices.ContainsFunc(slices.Concat(o.Policies, o.Roles), func(l wire.ACLLink) bool { return ids[l.ID] })
	}
	if p.Kind == tokens {
		p.Own = p.Self != nil && p.Self.AccessorID == id
		return nil
	}
	// The servers can list the tokens that link to the object directly. If a role links to the object, all tokens must be searched.
	filter := url.Values{p.Kind.One(): {id}}
	for _, role := range allRoles {
		if linksToObject(role) {
			p.InRoles = append(p.InRoles, role)
			ids[role.ID] = true // linksToObject then also finds the tokens with this role
			filter = nil
		}
	}
	list, err := p.objects(v, tokens, filter)
	list = slices.DeleteFunc(list, func(t *aclObject) bool { return !linksToObject(t) })
	p.Found = len(list)
	p.Own = p.Self != nil && linksToObject(p.Self)
	p.Rows, p.pagination = paginate(v.r.URL, list)
	return err
}

// isNeededToManageACLs reports whether removing the object would leave no token with acl:write, either at once or when the remaining
// tokens expire. It returns false if the servers cannot tell.
func (p *accessPage) isNeededToManageACLs(v *visit) bool {
	// countManagers counts the tokens that would have acl:write if the object removedID were deleted. Permanent tokens never expire.
	countManagers := func(removedID string) (total, permanent int, err error) {
		query := url.Values{"resource": {"acl"}}
		if p.Kind != tokens { // the servers can leave out a policy or a role; a token is skipped in the loop below
			query.Set("without", removedID)
		}
		var answer wire.ACLPermitted
		err = v.inDatacenter(p.Primary).get(permittedPath, query, &answer)
		for _, t := range answer.Tokens {
			isRemoved := p.Kind == tokens && t.AccessorID == removedID
			if t.Access == "write" && !isRemoved {
				total++
				if t.ExpirationTime == nil {
					permanent++
				}
			}
		}
		return total, permanent, err
	}
	remaining, permanent, err := countManagers(p.Object.Key())
	if err != nil || permanent > 0 {
		return false
	}
	// No permanent token would remain. That is worth a warning if no token at all would remain, or if a permanent token exists today.
	_, permanentToday, _ := countManagers("")
	return remaining == 0 || permanentToday > 0
}

// delete deletes an object, unless the object has changed since the visitor was asked to confirm.
func (p *accessPage) delete(v *visit, id string) (string, error) {
	o, err := p.read(v, p.Kind, id, returnError)
	if err != nil {
		return "", err
	}
	if o.Version() != v.r.PostForm.Get("version") {
		if err := p.show(v, id, intent{delete: true}); err != nil {
			return "", err
		}
		return "", formError{
			failure{http.StatusConflict,
				"Someone else changed this " + p.Kind.One() + " in the meantime. It was not deleted. Review it and try again."}, p}
	}
	if err := p.writeTarget(v, o.Local).call(http.MethodDelete, p.Kind.path(o.Key()), nil, "", nil); err != nil {
		return "", err
	}
	v.confirm("Deleted", p.Kind.One()+" "+o.Title())
	return v.u.pageURL("access", string(p.Kind), v.dc), nil
}
