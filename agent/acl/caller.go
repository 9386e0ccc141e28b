package acl

import (
	"cmp"
	"fmt"
	"time"

	"lictor/rpc/wire"
)

// Caller is the holder of a token: who it is, and what it may do. It does not change, and any
// goroutine may use it.
type Caller struct {
	// Accessor is the public id of the token.
	Accessor string
	// Description and Created are those of the token, for the audit log.
	Description string
	Created     time.Time
	// Unknown is true if no server has said whose the token is.
	Unknown bool
	// Anonymous is true if the request had no token.
	Anonymous bool
	// From is the address of the program that sent the request, if it is known. Only reports have it.
	From string
	// DecidedBy is the name of the agent that decides, for denials.
	DecidedBy string
	// Policies and Roles are those to which the token refers. They are set only if the token came from another agent.
	Policies, Roles []wire.ACLLink
	// Observe is set in report mode. It is called for each decision, and nothing is refused
	// except what concerns tokens and policies themselves: otherwise everybody could make a
	// token that is still valid when report mode ends.
	Observe func(c *Caller, p Permission, allowed bool)

	rules *Rules
}

// NewCaller returns a caller with the given rights.
func NewCaller(accessor string, rules *Rules) *Caller {
	return &Caller{Accessor: accessor, rules: rules}
}

// Unrestricted returns a caller that may do everything. It stands for every caller of an agent
// without access control.
func Unrestricted() *Caller { return unrestricted }

var unrestricted = &Caller{rules: Merge(Write, everything(Write))}

// AsUnknown returns the anonymous caller as the holder of a token that no server knows. Report mode
// accepts such tokens: before access control, an agent accepted any text as a token.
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
func (c *Caller) May(res Resource, name string, want Level) bool {
	return c != nil && c.decided(Permission{res, name, want}, c.rules.Allow(res, name, want))
}

func (c *Caller) decided(p Permission, allowed bool) bool {
	if c.Observe == nil {
		return allowed
	}
	c.Observe(c, p, allowed)
	return allowed || p.Resource.valid() && p.Resource != ACL
}

// MayAll reports whether the caller has a permission for all objects whose names begin with
// prefix, also for those that do not exist.
func (c *Caller) MayAll(res Resource, prefix string, want Level) bool {
	return c != nil && c.decided(Permission{res, prefix, want}, c.rules.AllowTree(res, prefix, want))
}

// SeesAll reports whether the caller may read all objects of these resources. A list then
// needs no filter. It returns false in report mode, which has to see each object.
func (c *Caller) SeesAll(all ...Resource) bool {
	if c == unrestricted {
		return true
	}
	if c == nil || c.Observe != nil {
		return false
	}
	for _, res := range all {
		if !c.rules.AllowTree(res, "", Read) {
			return false
		}
	}
	return true
}

// MaySome reports whether the caller may have a permission for some object whose name begins with prefix.
// If not, he is answered as if there were none, and no rule about a single object is asked. Report mode
// refuses nothing, and sees the decisions about single objects.
func (c *Caller) MaySome(res Resource, prefix string, want Level) bool {
	return c != nil && (c.Observe != nil && res != ACL || c.rules.AllowSome(res, prefix, want))
}

// MayOther checks a request for something that does not exist. Like MaySome, it permits a caller who has the right for any
// name. Report mode notes the name that the caller has given.
func (c *Caller) MayOther(res Resource, name string, want Level) bool {
	return c != nil && c.decided(Permission{res, name, want}, c.rules.AllowSome(res, "", want))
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
func (c *Caller) Require(res Resource, name string, want Level) error {
	if c.May(res, name, want) {
		return nil
	}
	return c.Deny(res, name, want)
}

// RequireAll is like Require, for all objects whose names begin with prefix.
func (c *Caller) RequireAll(res Resource, prefix string, want Level) error {
	if c.MayAll(res, prefix, want) {
		return nil
	}
	return c.deny(&Denied{Permission: Permission{res, prefix, want}, Below: c.Rules().Allow(res, prefix, want)})
}

// What a caller names by its ID can have any name, and may belong to others. A refusal has only what the caller
// has said, and is the same whether the object exists or not.

// RequireService returns an error if the caller does not have a permission for a service that he knows by its ID. names
// has the names of the services that the ID means. If there are none, he needs the permission for some service.
func (c *Caller) RequireService(id string, names []string, want Level) error {
	may := len(names) > 0 || c.MayOther(Service, id, want)
	for _, name := range names {
		may = may && c.May(Service, name, want)
	}
	if may {
		return nil
	}
	return c.DenyWith(fmt.Sprintf("'%s:%s' on the service with the ID %q", Service, want, id))
}

// DenyCheck returns the error for a check that the caller may not change. The right for it is that for its service or
// its node.
func (c *Caller) DenyCheck(id string) error {
	return c.DenyWith(fmt.Sprintf("'%s:%s' or '%s:%s' on what the check %q is for", Service, Write, Node, Write, id))
}

// DenyWith is like Deny, for an object that the caller has not named, but knows by an ID, say. The error has
// the text lacks in place of the permission, whose name would tell the caller more than he knows.
func (c *Caller) DenyWith(lacks string) error { return c.deny(&Denied{Lacks: lacks}) }

// Deny returns the error for a permission that the caller does not have.
func (c *Caller) Deny(res Resource, name string, want Level) error {
	return c.deny(&Denied{Permission: Permission{res, name, want}})
}

// deny names the caller in d.
func (c *Caller) deny(d *Denied) error {
	if c != nil {
		d.Accessor, d.Anonymous, d.DecidedBy = c.Accessor, c.Anonymous, c.DecidedBy
	}
	return d
}

// Denied is the error for a request that a token does not permit. Existing clients match its
// text. errors.Is(err, wire.ErrPermissionDenied) is true for it.
type Denied struct {
	Permission Permission
	Lacks      string // if it is set, the error has this text in place of Permission
	Below      bool   // the token has the permission for this name, but not for all that begin with it
	Accessor   string
	Anonymous  bool
	DecidedBy  string
}

func (d *Denied) Error() string {
	lacks, by := cmp.Or(d.Lacks, d.Permission.String()), ""
	if d.Below {
		lacks += " and everything that begins with it"
	}
	if d.DecidedBy != "" {
		by = DecidedBy(d.DecidedBy)
	}
	if d.Anonymous {
		return fmt.Sprintf("%s: anonymous token lacks permission %s. The anonymous token is used implicitly when a request does not specify a token.%s",
			wire.ErrPermissionDenied, lacks, by)
	}
	return fmt.Sprintf("%s: token with AccessorID '%s' lacks permission %s%s", wire.ErrPermissionDenied, d.Accessor, lacks, by)
}

// DecidedBy returns the end of the text of each *Denied error of an agent.
func DecidedBy(node string) string { return fmt.Sprintf(" (decided by agent %s)", node) }

// Is reports whether target is wire.ErrPermissionDenied.
func (d *Denied) Is(target error) bool { return target == wire.ErrPermissionDenied }
