package wire

import (
	"cmp"

	"github.com/hashicorp/go-msgpack/v2/codec"
)

// This file has the wire form of the requests and replies about tokens, policies, roles, auth methods and binding rules. The
// form is Consul's: a request or a reply has a different field for each kind of object. The methods CodecEncodeSelf and
// CodecDecodeSelf translate between that form and the generic types in acl.go.
//
// Releases of Lictor up to commit 83c8b90 use an old form, whose fields are the same for all kinds (Object, Objects, ID, Name,
// IDs). A request has the fields of both forms, because the caller does not know which server will answer it. The reply has
// the form that the caller knows: see ReplyTo.

// older is embedded in requests. Their decoder sets it to true if the sender knows only Lictor's old form.
type older bool

// FromOlder reports whether the sender of the request knows only Lictor's old form.
func (o older) FromOlder() bool { return bool(o) }

// ReplyTo returns the reply to a request in the form that the sender of the request knows.
func ReplyTo(req, reply any) any {
	if r, ok := req.(interface{ FromOlder() bool }); ok && r.FromOlder() {
		if r, ok := reply.(interface{ olderForm() any }); ok {
			return r.olderForm()
		}
	}
	return reply
}

// ofKind selects one of its arguments by the type T: token for ACLToken, policy for ACLPolicy, and so on.
func ofKind[T, F any](token, policy, role, authMethod, bindingRule F) F {
	switch any((*T)(nil)).(type) {
	case *ACLPolicy:
		return policy
	case *ACLRole:
		return role
	case *ACLAuthMethod:
		return authMethod
	case *ACLBindingRule:
		return bindingRule
	}
	return token
}

// objectForm has one object, in the field for its kind.
type objectForm[T any] struct {
	ACLToken, Policy, Role, AuthMethod, BindingRule *T `codec:",omitempty"`
	Object                                          *T `codec:",omitempty"` // old form
}

// field returns the field for objects of type T.
func (f *objectForm[T]) field() **T {
	return ofKind[T](&f.ACLToken, &f.Policy, &f.Role, &f.AuthMethod, &f.BindingRule)
}

// maxOldFormBody is the size of the largest request that servers with the old form accept.
const maxOldFormBody = 80 << 10

type setForm[T any] struct {
	objectForm[T]
	Create     bool
	IfHash     []byte `codec:",omitempty"`
	Datacenter string
	WriteRequest
}

func (r *ACLSetRequest[T]) CodecEncodeSelf(e *codec.Encoder) {
	f := setForm[T]{Create: r.Create, IfHash: r.IfHash, Datacenter: r.Datacenter, WriteRequest: r.WriteRequest}
	*f.field() = &r.Object // Consul's form
	f.Object = &r.Object   // old form
	if p, ok := any(f.Object).(*ACLPolicy); ok && len(p.Rules) > maxOldFormBody {
		// Old servers refuse this policy anyway. With two copies of the rules, newer servers might refuse it too.
		f.Object = nil
	}
	e.MustEncode(&f)
}

func (r *ACLSetRequest[T]) CodecDecodeSelf(d *codec.Decoder) {
	var f setForm[T]
	d.MustDecode(&f)
	*r = ACLSetRequest[T]{Create: f.Create, IfHash: f.IfHash, Datacenter: f.Datacenter, WriteRequest: f.WriteRequest}
	if o := cmp.Or(*f.field(), f.Object); o != nil {
		r.Object = *o
	}
}

type readReplyForm[T any] struct {
	objectForm[T]
	QueryMeta
}

func (r *ACLReadReply[T]) CodecEncodeSelf(e *codec.Encoder) {
	f := readReplyForm[T]{QueryMeta: r.QueryMeta}
	*f.field() = r.Object
	e.MustEncode(&f)
}

func (r *ACLReadReply[T]) CodecDecodeSelf(d *codec.Decoder) {
	var f readReplyForm[T]
	d.MustDecode(&f)
	*r = ACLReadReply[T]{Object: cmp.Or(*f.field(), f.Object), QueryMeta: f.QueryMeta}
}

func (r *ACLReadReply[T]) olderForm() any {
	return &readReplyForm[T]{objectForm[T]{Object: r.Object}, r.QueryMeta}
}

// listReplyForm has the objects in the field for their kind. The fields are pointers, so that an empty list is sent: client
// agents of Consul show null if the field is missing.
type listReplyForm[T any] struct {
	Tokens, Policies, Roles, AuthMethods, BindingRules *[]*T                  `codec:",omitempty"`
	Objects                                            *[]*T                  `codec:",omitempty"` // old form
	Uses                                               map[string]ACLTokenUse `codec:",omitempty"`
	Redacted                                           bool                   `codec:",omitempty"`
	QueryMeta
}

func (f *listReplyForm[T]) field() **[]*T {
	return ofKind[T](&f.Tokens, &f.Policies, &f.Roles, &f.AuthMethods, &f.BindingRules)
}

func (r *ACLListReply[T]) CodecEncodeSelf(e *codec.Encoder) {
	f := listReplyForm[T]{Uses: r.Uses, Redacted: r.Redacted, QueryMeta: r.QueryMeta}
	objects := r.Objects
	if objects == nil {
		objects = []*T{}
	}
	*f.field() = &objects
	e.MustEncode(&f)
}

func (r *ACLListReply[T]) CodecDecodeSelf(d *codec.Decoder) {
	var f listReplyForm[T]
	d.MustDecode(&f)
	*r = ACLListReply[T]{Uses: f.Uses, Redacted: f.Redacted, QueryMeta: f.QueryMeta}
	if list := cmp.Or(*f.field(), f.Objects); list != nil {
		for _, o := range *list {
			if o != nil {
				r.Objects = append(r.Objects, o)
			}
		}
	}
}

func (r *ACLListReply[T]) olderForm() any {
	return &listReplyForm[T]{Objects: &r.Objects, Uses: r.Uses, QueryMeta: r.QueryMeta}
}

// idForm has the ID or the name of an object, in the field for its kind.
type idForm[T any] struct {
	TokenID, PolicyID, RoleID, AuthMethodName, BindingRuleID, PolicyName, RoleName string  `codec:",omitempty"`
	ID, Name                                                                       *string `codec:",omitempty"` // old form
}

// fields returns the fields for objects of type T. Only policies and roles have two fields. For the other kinds, id and name
// point to the same field: an auth method has only a name, and a token or a binding rule only an ID.
func (f *idForm[T]) fields() (id, name *string) {
	id = ofKind[T](&f.TokenID, &f.PolicyID, &f.RoleID, &f.AuthMethodName, &f.BindingRuleID)
	return id, ofKind[T](id, &f.PolicyName, &f.RoleName, id, id)
}

// set stores an ID and a name in the fields of both forms. An empty name is skipped, because for some kinds it would overwrite the
// ID.
func (f *idForm[T]) set(id, name string) {
	idField, nameField := f.fields()
	*idField = id
	if name != "" {
		*nameField = name
	}
	f.ID, f.Name = &id, &name
}

// get returns the ID and the name from the fields of Consul's form. If these are empty and the old form is present, it returns the
// fields of the old form, and isOldForm is true.
func (f *idForm[T]) get() (id, name string, isOldForm older) {
	idField, nameField := f.fields()
	id = *idField
	if hasNameField := nameField != idField; hasNameField {
		name = *nameField
	}
	hasConsulForm, hasOldForm := id != "" || name != "", f.ID != nil
	if hasConsulForm || !hasOldForm {
		return id, name, false
	}
	if f.Name != nil {
		name = *f.Name
	}
	return *f.ID, name, true
}

type deleteForm[T any] struct {
	idForm[T]
	Datacenter string
	WriteRequest
}

func (r *ACLDeleteRequest[T]) CodecEncodeSelf(e *codec.Encoder) {
	f := deleteForm[T]{Datacenter: r.Datacenter, WriteRequest: r.WriteRequest}
	f.set(r.ID, "")
	e.MustEncode(&f)
}

func (r *ACLDeleteRequest[T]) CodecDecodeSelf(d *codec.Decoder) {
	var f deleteForm[T]
	d.MustDecode(&f)
	*r = ACLDeleteRequest[T]{Datacenter: f.Datacenter, WriteRequest: f.WriteRequest}
	r.ID, _, r.older = f.get()
}

func (r *ACLDeleteReply) CodecEncodeSelf(e *codec.Encoder) {
	e.MustEncode(cmp.Or(r.Deleted, any(true)))
}

func (r *ACLDeleteReply) CodecDecodeSelf(d *codec.Decoder) {
	r.Deleted = nil
	d.MustDecode(&r.Deleted)
	if _, ok := r.Deleted.(map[string]any); ok { // in Lictor's old form, the reply is an empty map
		r.Deleted = nil
	}
}

func (r *ACLDeleteReply) olderForm() any { return Empty{} }

type readForm[T any] struct {
	idForm[T]
	Datacenter string
	QueryOptions
}

func (r *ACLReadRequest[T]) CodecEncodeSelf(e *codec.Encoder) {
	f := readForm[T]{Datacenter: r.Datacenter, QueryOptions: r.QueryOptions}
	f.set(r.ID, r.Name)
	e.MustEncode(&f)
}

func (r *ACLReadRequest[T]) CodecDecodeSelf(d *codec.Decoder) {
	var f readForm[T]
	d.MustDecode(&f)
	*r = ACLReadRequest[T]{Datacenter: f.Datacenter, QueryOptions: f.QueryOptions}
	r.ID, r.Name, r.older = f.get()
}

type batchForm struct {
	AccessorIDs, PolicyIDs, RoleIDs []string `codec:",omitempty"`
	IDs                             []string `codec:",omitempty"` // old form
	Datacenter                      string
	QueryOptions
}

// batchField returns the field for the IDs of objects of type T.
func batchField[T any](f *batchForm) *[]string {
	return ofKind[T](&f.AccessorIDs, &f.PolicyIDs, &f.RoleIDs, &f.AccessorIDs, &f.AccessorIDs)
}

func (r *ACLBatchReadRequest[T]) CodecEncodeSelf(e *codec.Encoder) {
	f := batchForm{IDs: r.IDs, Datacenter: r.Datacenter, QueryOptions: r.QueryOptions}
	*batchField[T](&f) = r.IDs
	e.MustEncode(&f)
}

func (r *ACLBatchReadRequest[T]) CodecDecodeSelf(d *codec.Decoder) {
	var f batchForm
	d.MustDecode(&f)
	*r = ACLBatchReadRequest[T]{IDs: *batchField[T](&f), Datacenter: f.Datacenter, QueryOptions: f.QueryOptions}
	if len(r.IDs) == 0 {
		r.IDs = f.IDs
		r.older = len(f.IDs) > 0
	}
}

type listForm struct {
	Policy, Role, AuthMethod, ServiceName string
	IncludeLocal, IncludeGlobal           *bool
	GlobalOnly                            *bool `codec:",omitempty"` // old form
	Datacenter                            string
	QueryOptions
}

func (r *ACLListRequest) CodecEncodeSelf(e *codec.Encoder) {
	local, global := !r.GlobalOnly, !r.LocalOnly
	e.MustEncode(&listForm{
		Policy: r.Policy, Role: r.Role, AuthMethod: r.AuthMethod, ServiceName: r.ServiceName,
		IncludeLocal: &local, IncludeGlobal: &global, GlobalOnly: &r.GlobalOnly, Datacenter: r.Datacenter, QueryOptions: r.QueryOptions,
	})
}

func (r *ACLListRequest) CodecDecodeSelf(d *codec.Decoder) {
	var f listForm
	d.MustDecode(&f)
	*r = ACLListRequest{
		Policy: f.Policy, Role: f.Role, AuthMethod: f.AuthMethod, ServiceName: f.ServiceName,
		Datacenter: f.Datacenter, QueryOptions: f.QueryOptions,
	}
	switch {
	case f.IncludeLocal != nil || f.IncludeGlobal != nil: // as in Consul, a request that includes neither gets both
		local, global := *cmp.Or(f.IncludeLocal, new(false)), *cmp.Or(f.IncludeGlobal, new(false))
		r.GlobalOnly, r.LocalOnly = global && !local, local && !global
	case f.GlobalOnly != nil: // the request has only the old form
		r.GlobalOnly = *f.GlobalOnly
		r.older = true
	}
}

type credentialForm struct {
	AuthMethod  string
	BearerToken string
	Meta        map[string]string
}

type loginForm struct {
	Auth           *credentialForm
	credentialForm // old form
	Datacenter     string
	Token          string // always empty
}

func (r *ACLLoginRequest) CodecEncodeSelf(e *codec.Encoder) {
	c := credentialForm{r.AuthMethod, r.BearerToken, r.Meta}
	e.MustEncode(&loginForm{Auth: &c, credentialForm: c, Datacenter: r.Datacenter})
}

func (r *ACLLoginRequest) CodecDecodeSelf(d *codec.Decoder) {
	var f loginForm
	d.MustDecode(&f)
	c := cmp.Or(f.Auth, &f.credentialForm)
	*r = ACLLoginRequest{AuthMethod: c.AuthMethod, BearerToken: c.BearerToken, Meta: c.Meta, Datacenter: f.Datacenter}
}

type bootstrapForm struct {
	BootstrapSecret string
	Secret          string // old form
	Reset           bool
	DCSpecificRequest
}

func (r *ACLBootstrapRequest) CodecEncodeSelf(e *codec.Encoder) {
	f := bootstrapForm{BootstrapSecret: r.Secret, Secret: r.Secret, Reset: r.Reset}
	f.Datacenter = r.Datacenter
	e.MustEncode(&f)
}

func (r *ACLBootstrapRequest) CodecDecodeSelf(d *codec.Decoder) {
	var f bootstrapForm
	d.MustDecode(&f)
	*r = ACLBootstrapRequest{Secret: cmp.Or(f.BootstrapSecret, f.Secret), Reset: f.Reset, Datacenter: f.Datacenter}
}
