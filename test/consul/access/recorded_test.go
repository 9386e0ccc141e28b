package access

import (
	"bytes"
	"compress/gzip"
	"crypto/rand"
	"crypto/rsa"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/hashicorp/go-msgpack/v2/codec"

	"lictor/agent/acl"
	"lictor/agent/acl/introtoken/tokentest"
	"lictor/agent/server/access"
	"lictor/agent/server/servertest"
	"lictor/rpc/wire"
	"lictor/test/consul"
	"lictor/test/harness"
)

// recordedCall is a call between two agents of Consul, from rpc/wire/testdata. These tests need no program of Consul.
type recordedCall struct {
	Method, From, To, Error string
	Request                 []byte `json:"request_raw"`
	Response                []byte `json:"response_raw"`
}

func recordedCalls(t *testing.T) (calls []recordedCall) {
	file, err := os.Open("../../../rpc/wire/testdata/acl-rpc.jsonl.gz")
	harness.Must(t, err)
	defer file.Close()
	plain, err := gzip.NewReader(file)
	harness.Must(t, err)
	for lines := json.NewDecoder(plain); lines.More(); {
		var c recordedCall
		harness.Must(t, lines.Decode(&c))
		if strings.HasPrefix(c.Method, "ACL.") {
			calls = append(calls, c)
		}
	}
	return calls
}

func decode[T any](t *testing.T, message []byte) (v T) {
	h := &codec.MsgpackHandle{}
	h.RawToString, h.TimeNotBuiltin, h.MapType = true, true, reflect.TypeFor[Object]()
	harness.Must(t, codec.NewDecoderBytes(message, h).Decode(&v))
	return v
}

// A secondary datacenter copies an object if its hash differs from that of its copy.
func TestRecordedHashes(t *testing.T) {
	t.Parallel()
	checked := 0
	for _, c := range recordedCalls(t) {
		var got, want []byte
		switch {
		case c.Error != "" || len(c.Response) == 0:
			continue
		case c.Method == "ACL.TokenSet" || c.Method == "ACL.TokenClone" || c.Method == "ACL.Login":
			o := decode[*wire.ACLToken](t, c.Response)
			got, want = acl.HashToken(o), o.Hash
		case c.Method == "ACL.PolicySet":
			o := decode[*wire.ACLPolicy](t, c.Response)
			got, want = acl.HashPolicy(o), o.Hash
		case c.Method == "ACL.RoleSet":
			o := decode[*wire.ACLRole](t, c.Response)
			got, want = acl.HashRole(o), o.Hash
		default:
			continue
		}
		if checked++; !bytes.Equal(got, want) {
			t.Errorf("%s to %s: another hash for %v", c.Method, c.To, decode[any](t, c.Response))
		}
	}
	if checked < 100 {
		t.Errorf("%d objects", checked)
	}
}

// recordedReasons say why answers of Lictor differ from the recorded ones.
var recordedReasons = []consul.Reason{
	{Where: `reply\.(Use|Uses|AgentACLDefaultPolicy|DefaultPolicyOf|ConsistencyLevel|Rights)`, Consul: consul.Absent, Why: "agents of Lictor use these fields, and those of Consul do not"},
	{Request: `ACL\.TokenList .*`, Where: `reply\.Redacted`, Why: "the reply has the form of that to ACL.TokenBatchRead"},
	{Request: `.*(ID:notauuid|Policy:nope|TokenID:clone).*`, Where: "status", Consul: `"error"`, Why: "an ID that is no UUID is one that does not exist"},
	{Request: `ACL\.Login .*`, Where: "status", Consul: `"error"`, Lictor: `"Permission denied"`, Why: "a bad credential is the caller's fault"},
	{Where: `reply\.ExpandedPolicies\[\]\.(ID|Name|Description)`, Consul: `"(0a[0-9a-f]{64,}|synthetic.policy.*)"`, Why: "a policy that stands for an identity has a shorter ID"},
	{Where: `.*\.(Name|TokenNameFormat)`, Consul: `"(jwt-jwt2?-\d+|\$\{auth_method_type\}-\$\{auth_method_name\})"`, Lictor: consul.Absent,
		Why: "a token from a login gets a name only if its auth method says which"},
	{Request: `ACL\.Login .*`, Where: `reply\.Name`, Consul: `"x-bob-\d+"`, Lictor: `"x-bob-\d+"`, Why: "the name ends with a random number"},
}

// permittedHere has errors of writes that Lictor permits: to rename a built-in policy without repeating its rules, and to limit
// an identity of a local token to datacenters. They are not sent, because all later lists would differ.
var permittedHere = []string{"Changing the Rules for the builtin", "cannot specify a list of datacenters on a local token"}

// A server gets the requests that one of Consul has got, and gives the same answers. Errors count as alike if a client of Consul
// makes the same status of them.
func TestRecordedRequests(t *testing.T) {
	t.Parallel()
	all := recordedCalls(t)
	for _, pair := range [][2]string{{"1.21.4", "1.21.4"}, {"2.1.0-dev", "2.1.0-dev"}, {"1.7.3", "1.21.4"}} {
		t.Run("client "+pair[0], func(t *testing.T) {
			t.Parallel()
			calls := slices.DeleteFunc(slices.Clone(all), func(c recordedCall) bool { return c.From != "client "+pair[0] || c.To != "server "+pair[1] })
			// The same tour was recorded with each. It begins with a list of policies. What is around it is from other clusters.
			calls = calls[slices.IndexFunc(calls, func(c recordedCall) bool { return c.Method == "ACL.PolicyList" }):]
			end := slices.IndexFunc(calls, func(c recordedCall) bool { return c.Method == "ACL.PolicyDelete" && string(c.Response) == "\xa2p1" }) + 3
			if pair[0] == "2.1.0-dev" {
				end = len(calls) // names of tokens
			}
			if end < 180 {
				t.Fatalf("%d calls", end)
			}
			r := newReplay(t, decode[wire.WriteRequest](t, calls[0].Request).Token)
			judge := consul.NewJudge(t, consul.Release{Version: pair[1]}, recordedReasons)
			for _, c := range calls[:end] {
				if slices.ContainsFunc(permittedHere, func(refusal string) bool { return strings.Contains(c.Error, refusal) }) {
					continue
				}
				theirs, ours := r.send(c)
				judge.Check(fmt.Sprint(c.Method, " ", r.plain(decode[any](t, c.Request), "", false)), theirs, ours)
			}
		})
	}
}

// replay is a server that gets recorded requests.
type replay struct {
	t        *testing.T
	server   *servertest.Node
	key      *rsa.PrivateKey // signs credentials anew, because the recorded ones have expired
	provider Object
	ours     map[string]string // what stands here for an ID or a setting in the record
}

func newReplay(t *testing.T, root string) *replay {
	c := &servertest.Cluster{}
	settings := access.Settings{Enabled: true, InitialManagement: root, Down: "extend-cache", Node: "s"}
	r := &replay{t: t, server: servertest.StartNode(t, c, "s", servertest.Options{ACL: settings}), ours: map[string]string{}}
	c.Lead(r.server.Raft)
	harness.Must(t, r.server.Access.Seed(t.Context()))
	var err error
	r.key, err = rsa.GenerateKey(rand.Reader, 2048)
	harness.Must(t, err)
	r.provider, _ = Kubernetes(t)
	return r
}

// send sends a request, and returns the recorded answer and that of this server in a form in which they can be compared.
func (r *replay) send(c recordedCall) (theirs, ours Object) {
	var reply, recorded any
	failed := ""
	if err := r.server.Pool.Call(r.t.Context(), r.server.Target, c.Method, r.adapt(c, decode[any](r.t, c.Request), ""), &reply); err != nil {
		failed = err.Error()
	}
	if c.Error == "" {
		recorded = decode[any](r.t, c.Response)
		r.learn(recorded, reply)
	}
	if c.Error != "" || failed != "" {
		return Object{"status": status(c.Error)}, Object{"status": status(failed)}
	}
	return Object{"reply": r.plain(recorded, "", true)}, Object{"reply": r.plain(reply, "", false)}
}

// status returns what decides about the status with which a client agent of Consul answers after an error.
func status(text string) string {
	for _, known := range []string{"ACL not found", "Permission denied", "ACL support disabled"} {
		if strings.Contains(text, known) {
			return known
		}
	}
	if text == "" {
		return "ok"
	}
	return "error"
}

// learn notes the IDs that this server has chosen for an object.
func (r *replay) learn(recorded, reply any) {
	theirs, _ := recorded.(Object)
	ours, _ := reply.(Object)
	for _, field := range []string{"ID", "AccessorID", "SecretID"} {
		if id, ok := theirs[field].(string); ok && r.ours[id] == "" && ours[field] != nil {
			r.ours[id] = ours[field].(string)
		}
	}
	if theirs["Token"] != nil {
		r.learn(theirs["Token"], ours["Token"])
	}
}

// adapt returns the value of a field of a request, as this server needs it.
func (r *replay) adapt(c recordedCall, v any, field string) any {
	switch v := v.(type) {
	case Object:
		for key := range v {
			v[key] = r.adapt(c, v[key], key)
		}
	case []any:
		for i := range v {
			v[i] = r.adapt(c, v[i], field)
		}
	case string:
		switch {
		case field == "JWTValidationPubKeys":
			r.ours[v] = tokentest.PublicPEM(r.t, r.key)
		case r.provider[field] != nil:
			r.ours[v] = r.provider[field].(string)
		case field == "BearerToken" && status(c.Error) != "error" && strings.Count(v, ".") == 2:
			var claims tokentest.Claims
			text, err := base64.RawURLEncoding.DecodeString(strings.Split(v, ".")[1])
			harness.Must(r.t, err)
			harness.Must(r.t, json.Unmarshal(text, &claims))
			claims["nbf"], claims["iat"], claims["exp"] = time.Now().Unix(), time.Now().Unix(), time.Now().Add(time.Hour).Unix()
			return tokentest.Sign(r.t, jose.RS256, r.key, claims)
		case field == "ExpirationTime":
			var at time.Time
			harness.Must(r.t, at.UnmarshalBinary([]byte(v)))
			return at.AddDate(100, 0, 0)
		}
		if ours := r.ours[v]; ours != "" {
			return ours
		}
	}
	return v
}

// plain returns the value of a field without what differs between any two servers, and without zero values. Lists are sorted.
func (r *replay) plain(v any, field string, recorded bool) any {
	switch v := v.(type) {
	case Object:
		out := Object{}
		for key := range v {
			if value := r.plain(v[key], key, recorded); value != nil {
				out[key] = value
			}
		}
		if len(out) == 0 {
			return nil
		}
		return out
	case []any:
		var out []any
		for _, element := range v {
			out = append(out, r.plain(element, field, recorded))
		}
		order := func(v any) string {
			if o, ok := v.(Object); ok && (o["AccessorID"] != nil || o["ID"] != nil) {
				return fmt.Sprint(o["AccessorID"], o["Rules"], o["ID"])
			}
			return fmt.Sprint(v)
		}
		slices.SortFunc(out, func(a, b any) int { return strings.Compare(order(a), order(b)) })
		if out == nil {
			return nil
		}
		return out
	case string:
		if recorded && r.ours[v] != "" {
			return r.ours[v]
		}
	}
	switch {
	case v == nil || reflect.ValueOf(v).IsZero() || v == "\x01"+strings.Repeat("\x00", 12)+"\xff\xff":
		return nil
	case field == "Hash" || field == "ResolvedByAgent" || strings.HasSuffix(field, "Index") || strings.HasSuffix(field, "Time"):
		return "some"
	}
	return v
}
