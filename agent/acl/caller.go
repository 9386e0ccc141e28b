package acl

import (
	"cmp"
	"fmt"
	"time"

	"lictor/rpc/wire"
)

// Caller is the holder of a token: its identity and its rights. A Caller is immutable, so any goroutine may use it.
type Caller struct {
	// Accessor is the public id of the token.
	Accessor string
	// Description and Created are copied from the token, for the audit log.
	Description string
	Created     time.Time
	// Unknown is true if no server has identified the token.
	Unknown bool
	// Anonymous is true if the request had no token.
	Anonymous bool
	// From is the address of the program that sent the request, if it is known: see Sender. Only report mode uses it.
	From string
	// DecidedBy is the name of the agent that decides. It appears in denials.
	DecidedBy string
	// Until is when the rights must be looked up again. It is set if the rights can change without a notification: if the
	// token expires, or if the rights are a cached answer of other servers. Otherwise it is zero.
	Until time.Time
	// Follow is set if a server has read the rights from its own state. It returns a channel that is closed when an edit of the token's
	// roles or policies changes the rights in a scope. The caller calls stop when it no longer waits.
	Follow func(Scope) (changed <-chan struct{}, stop func())
	// Policies and Roles name the policies and roles of the token. They are set only if another agent has resolved the token.
	Policies, Roles []wire.ACLLink
	// OwnNode is set for the request of a member of the roster about its own node. Whatever the token permits, the caller may then write
	// that node, and read services. Such a request can reach only the services of that node.
	OwnNode string
	// Advice is added to denials.
	Advice string
	// Observe is set in report mode (acl.mode = "report"), and is called for each decision. Report mode records what the rules
	// would refuse, and permits it all the same. The exception is access to the resource ACL: otherwise anybody could create a
	// token that is still valid when report mode ends.
	Observe func(c *Caller, p Permission, allowed bool)

	rules   *Rules
	refused *refusals // set with Observe: see KeepInReport
}

// NewCaller returns a caller with the given rights.
func NewCaller(accessor string, rules *Rules) *Caller {
	return &Caller{Accessor: accessor, rules: rules}
}

// Unrestricted returns a caller that may do everything. It stands for every caller of an agent
// without access control.
func Unrestricted() *Caller { return unrestricted }

var unrestricted = &Caller{rules: Merge(Write, everything(Write))}

// AsUnknown returns a copy of the anonymous caller c that stands for a token that no server knows. Report mode accepts such
// tokens, because an agent without access control accepts any text as a token.
func (c *Caller) AsUnknown() *Caller {
	unknown := *c
	unknown.Accessor, unknown.Anonymous, unknown.Unknown = "an unknown token", false, true
	return &unknown
}

// MayReadCheck reports whether the caller may read a health check.
func (c *Caller) MayReadCheck(check *wire.HealthCheck) bool {
	if check.ServiceID == "" {
		return c.May(Node, check.Node, Read)
	}
	return c.May(Service, check.ServiceName, Read)
}

// Rules returns the caller's rights, to explain them.
func (c *Caller) Rules() *Rules {
	if c == nil {
		return nil
	}
	return c.rules
}

// May reports whether the caller has a permission. Use it to filter lists.
func (c *Caller) May(res Resource, name string, level Level) bool {
	return c != nil && c.finalDecision(Permission{res, name, level}, c.Permits(res, name, level))
}

// Permits is like May, but report mode neither records nor overrides the result.
func (c *Caller) Permits(res Resource, name string, level Level) bool {
	return c != nil && (c.rules.Allow(res, name, level) || c.mayAsMember(res, name, level))
}

func (c *Caller) mayAsMember(res Resource, name string, level Level) bool {
	isOwnNode, readsService := res == Node && wire.SameName(name, c.OwnNode), res == Service && level == Read
	return c.OwnNode != "" && (isOwnNode || readsService)
}

// finalDecision returns the final decision about p. allowed is what the rules say, which report mode records and may override.
func (c *Caller) finalDecision(p Permission, allowed bool) bool {
	if c.Observe == nil {
		return allowed
	}
	c.Observe(c, p, allowed)
	waivedInReportMode := p.Resource.valid() && p.Resource != ACL
	return allowed || waivedInReportMode
}

// MayAll reports whether the caller has a permission for all objects whose names begin with prefix, including objects that do not
// exist.
func (c *Caller) MayAll(res Resource, prefix string, level Level) bool {
	return c != nil && c.finalDecision(Permission{res, prefix, level}, c.rules.AllowTree(res, prefix, level))
}

// SeesAll reports whether the caller may read all objects of these resources, so that a list needs no filter. It returns false in
// report mode, which must record each object.
func (c *Caller) SeesAll(kinds ...Resource) bool {
	if c == unrestricted {
		return true
	}
	if c == nil || c.Observe != nil {
		return false
	}
	for _, res := range kinds {
		if !c.rules.AllowTree(res, "", Read) {
			return false
		}
	}
	return true
}

// MaySome reports whether the caller has a permission for at least one name that begins with prefix. If not, a handler can answer
// as if there were no such objects, without checking each object. In report mode, MaySome is true except for the resource ACL, so
// that the decisions about single objects are recorded.
func (c *Caller) MaySome(res Resource, prefix string, level Level) bool {
	if c == nil {
		return false
	}
	waivedInReportMode := c.Observe != nil && res != ACL
	return waivedInReportMode || c.rules.AllowSome(res, prefix, level) || prefix == "" && c.mayAsMember(res, c.OwnNode, level)
}

// MayNonexistent checks a request for an object that does not exist. It permits a caller that has the level for any object of the
// resource. name does not affect the decision: it is only recorded, in report mode.
func (c *Caller) MayNonexistent(res Resource, name string, level Level) bool {
	return c != nil && c.finalDecision(Permission{res, name, level}, c.rules.AllowSome(res, "", level))
}

// RequireSomeWrite returns a *Denied error if the caller may write nothing at all. In report mode, it returns nil.
func (c *Caller) RequireSomeWrite() error {
	for res := Resource(1); res < endOfResources; res++ {
		if c.MaySome(res, "", Write) {
			return nil
		}
	}
	return c.DenyWith("to write anything")
}

// Require returns a *Denied error if the caller does not have a permission.
func (c *Caller) Require(res Resource, name string, level Level) error {
	if c.May(res, name, level) {
		return nil
	}
	return c.Deny(res, name, level)
}

// RequireWithKnownToken returns an error unless the caller has a token of its own with the permission p. The servers must know the token,
// and it must not be the anonymous token. Report mode makes no exception. Use RequireWithKnownToken for a caller that is admitted only
// because of its token.
func (c *Caller) RequireWithKnownToken(p Permission) error {
	hasToken := c != nil && c.Accessor != "" && !c.Anonymous && !c.Unknown
	if !hasToken {
		return fmt.Errorf("%w: this needs a token that the servers know, with %s", wire.ErrPermissionDenied, p)
	}
	if !c.rules.Allow(p.Resource, p.Name, p.Level) {
		return c.deny(&Denied{Permission: p})
	}
	return nil
}

// RequireAll is like Require, for all objects whose names begin with prefix.
func (c *Caller) RequireAll(res Resource, prefix string, level Level) error {
	if c.MayAll(res, prefix, level) {
		return nil
	}
	allowsPrefixItself := c.Rules().Allow(res, prefix, level)
	return c.deny(&Denied{Permission: Permission{res, prefix, level}, Below: allowsPrefixItself})
}

// The following methods are for objects that a request names by ID. Such an object can have any name, and may belong to somebody
// else. So a denial contains only what the request has said, and is the same whether the object exists or not.

// RequireService returns an error if the caller lacks a permission for the service with an ID. names has the names of the services
// with that ID. If there are none, the caller needs the permission for at least one service.
func (c *Caller) RequireService(id string, names []string, level Level) error {
	allowed := len(names) > 0 || c.MayNonexistent(Service, id, level)
	for _, name := range names {
		allowed = allowed && c.May(Service, name, level)
	}
	if allowed {
		return nil
	}
	return c.DenyWith(fmt.Sprintf("'%s:%s' on the service with the ID %q", Service, level, id))
}

// DenyCheck returns the error for a check that the caller may not change. Changing a check needs write permission for its service
// or its node.
func (c *Caller) DenyCheck(id string) error {
	return c.DenyWith(fmt.Sprintf("'%s:%s' or '%s:%s' on what the check %q is for", Service, Write, Node, Write, id))
}

// DenyWith is like Deny, for an object that the request has not named, for example because it has only an ID. The error has the
// text missingPermission instead of a Permission, which would reveal the name of the object.
func (c *Caller) DenyWith(missingPermission string) error {
	return c.deny(&Denied{Lacks: missingPermission})
}

// Deny returns the error for a permission that the caller does not have.
func (c *Caller) Deny(res Resource, name string, level Level) error {
	return c.deny(&Denied{Permission: Permission{res, name, level}})
}

// deny adds the identity of the caller to d, and returns d.
func (c *Caller) deny(d *Denied) error {
	if c != nil {
		d.Accessor, d.Anonymous, d.DecidedBy, d.Advice = c.Accessor, c.Anonymous, c.DecidedBy, c.Advice
	}
	return d
}

// Denied is the error for a request that a token does not permit. Existing clients match its
// text. errors.Is(err, wire.ErrPermissionDenied) is true for it.
type Denied struct {
	Permission Permission
	Lacks      string // if it is set, the error has this text in place of Permission
	Below      bool   // the token has the permission for this name, but not for all names that begin with it
	Accessor   string
	Anonymous  bool
	DecidedBy  string
	Advice     string // a sentence about what to do, or ""
}

func (d *Denied) Error() string {
	missingPermission, suffix := cmp.Or(d.Lacks, d.Permission.String()), ""
	if d.Below {
		missingPermission += " and everything that begins with it"
	}
	if d.DecidedBy != "" {
		suffix = DecidedBy(d.DecidedBy)
	}
	if d.Advice != "" {
		missingPermission += ". " + d.Advice
	}
	if d.Anonymous {
		return fmt.Sprintf("%s: anonymous token lacks permission %s. "+
			"The anonymous token is used implicitly when a request does not specify a token.%s",
			wire.ErrPermissionDenied, missingPermission, suffix)
	}
	return fmt.Sprintf("%s: token with AccessorID '%s' lacks permission %s%s", wire.ErrPermissionDenied, d.Accessor, missingPermission, suffix)
}

// DecidedBy returns the suffix of every *Denied error that the agent of a node creates.
func DecidedBy(node string) string { return fmt.Sprintf(" (decided by agent %s)", node) }

// Is reports whether target is wire.ErrPermissionDenied.
func (d *Denied) Is(target error) bool { return target == wire.ErrPermissionDenied }
