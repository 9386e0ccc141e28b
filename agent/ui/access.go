package ui

import (
	"cmp"
	"errors"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"lictor/rpc/wire"
)

// This file has the lists of tokens, policies and roles, and the list of tokens that may use a KV key. These pages have
// no live updates: lists of tokens are long, and an update must not replace a form or a secret.

// accessPage is any page of the menu item "Access". The fields that are set select the page.
type accessPage struct {
	Off                 bool       // access control is off
	Self                *aclObject // the token with which the visitor asks; nil if it is unknown
	Hidden              string     // why the visitor may not see the requested page
	Front               bool       // this is the page that the menu links to, which also has the login form
	MayChange           bool       // the visitor may change tokens, policies and roles
	Primary             string     // the primary datacenter; "" if the page shows the primary datacenter
	tokensNotReplicated bool       // the datacenter has no copies of the primary datacenter's tokens

	Kind  aclKind
	Roles map[string]*aclObject // all roles by ID, to show which rights a role gives

	// Rows has one page of a list of objects, or of the tokens that use Object. Found counts the rows of all pages, and All counts
	// the objects before the search.
	Rows       []*aclObject
	Found, All int
	pagination

	// Permitted says which tokens may use Key. For a list, it has only the ACL settings. It is nil if the servers cannot tell.
	Permitted *wire.ACLPermitted
	Key       string // the KV key that the visitor has asked about
	Writers   int    // the number of tokens that may write Key
	Readers   int    // the number of tokens that may only read Key

	// The following fields are for the page of one token, policy or role.
	Object        *aclObject
	Rules         []*wire.ACLPolicy // the policies of Object
	InRoles       []*aclObject      // the roles that have Object
	Own           bool              // Object is the visitor's token, or the visitor's token links to Object
	Last          bool              // deleting Object would leave no permanent token with acl:write
	Form          *aclForm
	Current       *aclObject // what somebody else has saved since Form was made
	ConfirmDelete bool       // the page asks whether to delete Object
	Secret        string     // the secret of a token that was just made
}

// aclKind is a kind of objects, by its name in the URLs of lists.
type aclKind string

const (
	tokens   aclKind = "tokens"
	policies aclKind = "policies"
	roles    aclKind = "roles"
)

var aclKinds = map[aclKind]string{tokens: "token", policies: "policy", roles: "role"}

// One returns the singular, such as "policy", or "" for an unknown kind. Heading returns the title of the list.
func (k aclKind) One() string     { return aclKinds[k] }
func (k aclKind) Heading() string { return strings.ToUpper(string(k[:1])) + string(k[1:]) }

func (k aclKind) isKnown() bool { return k.One() != "" }

// Kinds returns the kinds in the order of the menu.
func (*accessPage) Kinds() []aclKind { return []aclKind{tokens, policies, roles} }

// Subject returns what the page is about.
func (p *accessPage) Subject() string {
	if p.Object != nil {
		return p.Object.Title()
	}
	return p.Key
}

var errNoPage = failure{http.StatusNotFound, "There is no such page."}

// access returns one of these pages. KIND is tokens, policies or roles, and an empty subpath means tokens.
//
//	?next=URL        only the login form, which returns to the page at URL
//	KIND             the list
//	KIND?new         the form for a new object
//	KIND/ID          one object; with ?edit its form, and with ?delete the confirmation
//	who?q=KEY        the tokens that may use a key
func (u *UI) access(v *visit, subpath string) (any, error) {
	name, id, _ := strings.Cut(subpath, "/")
	kind := cmp.Or(aclKind(name), tokens)
	if !kind.isKnown() && subpath != "who" {
		return nil, errNoPage
	}
	p, query := newAccessPage(v, kind), v.r.URL.Query()
	p.Front = subpath == ""
	if p.Front && v.Next() != "" && !u.cfg.NoACLs {
		return &accessPage{Self: p.Self}, nil
	}
	var err error
	switch {
	case subpath == "who":
		err = p.loadKeyPermissions(v, query.Get("q"))
	case id != "":
		err = p.show(v, id, intent{edit: query.Has("edit"), delete: query.Has("delete")})
	case query.Has("new") && p.MayChange:
		p.Form = p.form(v, &aclObject{})
	default:
		err = p.list(v)
	}
	switch {
	case errors.Is(err, wire.ErrACLDisabled):
		return &accessPage{Off: true}, nil
	case denied(err):
		return &accessPage{Self: p.Self, Hidden: err.Error()}, nil
	}
	return p, err
}

// newAccessPage returns what all pages of Access need: the visitor's token, the primary datacenter, and whether the visitor may change
// anything. It ignores errors of the API, because the request for the content of the page reports them. It logs the visitor out
// if the token is no longer valid.
func newAccessPage(v *visit, kind aclKind) *accessPage {
	p := &accessPage{Kind: kind}
	var err error
	p.Self, err = v.self()
	if denied(err) && v.LoggedIn() { // the token was deleted or has expired
		v.logOut()
	}
	var replication wire.ACLReplicationStatus
	if v.get("/v1/acl/replication", nil, &replication) == nil && replication.Enabled {
		p.Primary = replication.SourceDatacenter
		p.tokensNotReplicated = replication.ReplicationType != "tokens"
	}
	var answers []wire.ACLAuthorization
	err = v.call(http.MethodPost, authorizePath, nil, `[{"Resource":"acl","Access":"write"}]`, &answers)
	answeredNo := len(answers) == 1 && !answers[0].Allow // a Consul server may lack the method, and then gives no answer
	refused := denied(err) || answeredNo
	p.MayChange = !refused
	return p
}

// inDatacenter returns a copy of the visit whose calls go to the datacenter dc. If dc is "", the datacenter stays the same.
func (v *visit) inDatacenter(dc string) *visit {
	other := *v
	other.dc = cmp.Or(dc, v.dc)
	return &other
}

// self returns the visitor's token. It asks the datacenter that the page shows, and then this agent's datacenter, because a local token
// is known in only one of them.
func (v *visit) self() (token *aclObject, err error) {
	err = v.get("/v1/acl/token/self", nil, &token)
	if err != nil && !v.inOwnDatacenter() {
		err = v.inDatacenter(v.u.cfg.Datacenter).get("/v1/acl/token/self", nil, &token)
	}
	if denied(err) && v.token() == "" { // the API shows the anonymous token only to a caller who names it
		anonymous := *v
		anonymous.loginToken = wire.ACLAnonymousSecret
		return anonymous.self()
	}
	return token, err
}

// objects returns the sorted objects of a kind that are valid in the datacenter of the visit. If that datacenter does not replicate
// tokens, the tokens are the global ones of the primary datacenter.
func (p *accessPage) objects(v *visit, kind aclKind, filter url.Values) (list []*aclObject, err error) {
	if kind == tokens && p.tokensNotReplicated {
		err = v.inDatacenter(p.Primary).get("/v1/acl/tokens", filter, &list)
		list = slices.DeleteFunc(list, func(t *aclObject) bool { return t.Local })
	} else {
		err = v.get("/v1/acl/"+string(kind), filter, &list)
	}
	slices.SortFunc(list, func(a, b *aclObject) int {
		return cmp.Or(anonymousFirst(a.AccessorID)-anonymousFirst(b.AccessorID), strings.Compare(a.Title(), b.Title()),
			strings.Compare(a.AccessorID, b.AccessorID))
	})
	return list, err
}

// anonymousFirst puts the anonymous token before the others, because everybody has its rights.
func anonymousFirst(accessor string) int {
	if accessor == wire.ACLAnonymousAccessor {
		return 0
	}
	return 1
}

// readRoles sets p.Roles, and returns the sorted roles.
func (p *accessPage) readRoles(v *visit) ([]*aclObject, error) {
	list, err := p.objects(v, roles, nil)
	p.Roles = map[string]*aclObject{}
	for _, r := range list {
		p.Roles[r.ID] = r
	}
	return list, err
}

// list finds the objects that have all words of a search.
func (p *accessPage) list(v *visit) error {
	list, err := p.readRoles(v)
	if err == nil && p.Kind != roles {
		list, err = p.objects(v, p.Kind, nil)
	}
	if err != nil {
		return err
	}
	p.All = len(list)
	for _, o := range list {
		o.roles = p.Roles
	}
	list = search(v, list)
	p.Found = len(list)
	p.Rows, p.pagination = paginate(v.r.URL, list)
	_ = v.get(permittedPath, nil, &p.Permitted) // servers of Consul lack this route, and the list works without it
	return nil
}

// Class and texts implement row, so that objects can be searched. The texts of a token include those of its roles.
func (o *aclObject) Class() string { return "" }
func (o *aclObject) texts() []string {
	texts := slices.Concat([]string{o.Key(), o.Name, o.Description, o.AuthMethod}, o.Identities(), linkNames(o.Policies))
	for _, link := range o.Roles {
		texts = append(texts, cmp.Or(o.roles[link.ID], &aclObject{}).texts()...)
	}
	return texts
}

const permittedPath, authorizePath = "/v1/acl/permitted", "/v1/internal/acl/authorize"

// ToWho returns the URL of the page that says who may use a key.
func (s pageData) ToWho(key string) string {
	return s.Link("access", "who", "q") + url.QueryEscape(key) // the link ends in "q=", because parameters are sorted by name
}

// loadKeyPermissions asks the servers which tokens may write or read a key.
func (p *accessPage) loadKeyPermissions(v *visit, key string) error {
	query := url.Values{}
	p.Key = key
	if key != "" {
		query = url.Values{"resource": {"key"}, "segment": {key}}
	}
	if err := v.get(permittedPath, query, &p.Permitted); err != nil {
		if errors.Is(err, wire.ErrNoMethod) {
			return failure{statusOf(err), "The servers cannot list who has access to a key, because they run Consul."}
		}
		return err
	}
	list := p.Permitted.Tokens
	slices.SortStableFunc(list, func(a, b wire.ACLPermit) int { // "write" sorts before "read"
		return cmp.Or(strings.Compare(b.Access, a.Access), anonymousFirst(a.AccessorID)-anonymousFirst(b.AccessorID),
			strings.Compare(a.Description, b.Description))
	})
	for p.Writers < len(list) && list[p.Writers].Access == "write" {
		p.Writers++
	}
	p.Readers = len(list) - p.Writers
	p.Permitted.Tokens, p.pagination = paginate(v.r.URL, list)
	return nil
}

// changeAccess does what a form of Access asks for.
func (u *UI) changeAccess(v *visit, subpath string) (string, error) {
	name, id, _ := strings.Cut(subpath, "/")
	switch kind := aclKind(name); {
	case subpath == "" || subpath == "logout":
		return u.changeLogin(v, subpath)
	case !kind.isKnown():
		return "", errNoPage
	case v.r.PostForm.Has("delete"):
		return newAccessPage(v, kind).delete(v, id)
	default:
		return newAccessPage(v, kind).save(v, id)
	}
}
