package wire_test

import (
	"reflect"
	"strings"
	"testing"

	"github.com/hashicorp/go-msgpack/v2/codec"

	"lictor/rpc/wire"
)

// Lictor's old form of requests and replies, as agents of commit 8190aae have it.
type (
	oldSet[T any] struct {
		Object     T
		Create     bool
		Datacenter string
		Token      string
	}
	oldID struct {
		ID, Name   string
		Datacenter string
		Token      string
	}
	oldIDs struct {
		IDs        []string
		Datacenter string
	}
	oldList struct {
		Policy, Role, AuthMethod, ServiceName string
		GlobalOnly                            bool
		Datacenter                            string
	}
	oldOne[T any] struct {
		Object *T
		Index  uint64
	}
	oldMany[T any] struct {
		Objects []*T
		Uses    map[string]wire.ACLTokenUse
		Index   uint64
	}
	oldLogin struct {
		AuthMethod, BearerToken string
		Meta                    map[string]string
		Datacenter              string
	}
	oldBootstrap struct {
		Secret, Datacenter string
		Reset              bool
	}
)

// send writes a message and reads it into a value of another type.
func send[To any](t *testing.T, from any) To {
	t.Helper()
	var b []byte
	if err := codec.NewEncoderBytes(&b, msgpack()).Encode(from); err != nil {
		t.Fatal(err)
	}
	var to To
	if err := codec.NewDecoderBytes(b, msgpack()).Decode(&to); err != nil {
		t.Fatalf("%T to %T: %v", from, to, err)
	}
	return to
}

func equal(t *testing.T, got, want any) {
	t.Helper()
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

// Agents with the old form and with Consul's understand each other, whoever asks.
func TestOldFormOfACLCalls(t *testing.T) {
	t.Parallel()
	token := wire.ACLToken{AccessorID: "a", SecretID: "s", Policies: []wire.ACLLink{{Name: "p"}}}
	w := wire.WriteRequest{Token: "t"}

	set := send[wire.ACLSetRequest[wire.ACLToken]](t, &oldSet[wire.ACLToken]{token, true, "dc1", "t"})
	equal(t, set, wire.ACLSetRequest[wire.ACLToken]{Object: token, Create: true, Datacenter: "dc1", WriteRequest: w})
	equal(t, send[oldSet[wire.ACLToken]](t, &set), oldSet[wire.ACLToken]{token, true, "dc1", "t"})

	del := send[wire.ACLDeleteRequest[wire.ACLRole]](t, &oldID{ID: "r", Datacenter: "dc1", Token: "t"})
	if del.ID != "r" || del.Token != "t" || !del.FromOlder() {
		t.Errorf("delete: %+v", del)
	}
	equal(t, send[oldID](t, &del), oldID{ID: "r", Datacenter: "dc1", Token: "t"})
	equal(t, send[map[string]any](t, wire.ReplyTo(&del, &wire.ACLDeleteReply{Deleted: "name"})), map[string]any{})
	equal(t, send[wire.ACLDeleteReply](t, &wire.Empty{}), wire.ACLDeleteReply{})

	read := send[wire.ACLReadRequest[wire.ACLPolicy]](t, &oldID{Name: "p"})
	if read.Name != "p" || !read.FromOlder() {
		t.Errorf("read: %+v", read)
	}
	equal(t, send[oldID](t, &wire.ACLReadRequest[wire.ACLAuthMethod]{Name: "m"}), oldID{Name: "m"})
	one := wire.ACLReadReply[wire.ACLPolicy]{Object: &wire.ACLPolicy{ID: "p"}, QueryMeta: wire.QueryMeta{Index: 5}}
	equal(t, send[oldOne[wire.ACLPolicy]](t, wire.ReplyTo(&read, &one)), oldOne[wire.ACLPolicy]{one.Object, 5})
	equal(t, send[wire.ACLReadReply[wire.ACLPolicy]](t, &oldOne[wire.ACLPolicy]{one.Object, 5}), one)

	list := send[wire.ACLListRequest](t, &oldList{Policy: "p", GlobalOnly: true})
	if list.Policy != "p" || !list.GlobalOnly || !list.FromOlder() {
		t.Errorf("list: %+v", list)
	}
	equal(t, send[oldList](t, &wire.ACLListRequest{Role: "r", GlobalOnly: true}), oldList{Role: "r", GlobalOnly: true})
	many := wire.ACLListReply[wire.ACLToken]{Objects: []*wire.ACLToken{&token}, Uses: map[string]wire.ACLTokenUse{"a": {}}, QueryMeta: wire.QueryMeta{Index: 5}}
	equal(t, send[oldMany[wire.ACLToken]](t, wire.ReplyTo(&list, &many)), oldMany[wire.ACLToken]{many.Objects, many.Uses, 5})
	equal(t, send[wire.ACLListReply[wire.ACLToken]](t, &oldMany[wire.ACLToken]{many.Objects, many.Uses, 5}), many)

	batch := send[wire.ACLBatchReadRequest[wire.ACLPolicy]](t, &oldIDs{IDs: []string{"p"}})
	if len(batch.IDs) != 1 || !batch.FromOlder() {
		t.Errorf("batch: %+v", batch)
	}
	equal(t, send[oldIDs](t, &wire.ACLBatchReadRequest[wire.ACLToken]{IDs: []string{"a"}}), oldIDs{IDs: []string{"a"}})

	login := wire.ACLLoginRequest{AuthMethod: "m", BearerToken: "b", Meta: map[string]string{"k": "v"}, Datacenter: "dc1"}
	equal(t, send[oldLogin](t, &login), oldLogin(login))
	equal(t, send[wire.ACLLoginRequest](t, &oldLogin{"m", "b", login.Meta, "dc1"}), login)
	bootstrap := wire.ACLBootstrapRequest{Secret: "s", Datacenter: "dc1", Reset: true}
	equal(t, send[oldBootstrap](t, &bootstrap), oldBootstrap{"s", "dc1", true})
	equal(t, send[wire.ACLBootstrapRequest](t, &oldBootstrap{"s", "dc1", true}), bootstrap)
}

func TestLargePolicyIsSentOnce(t *testing.T) {
	t.Parallel()
	set := &wire.ACLSetRequest[wire.ACLPolicy]{Object: wire.ACLPolicy{Rules: strings.Repeat("#", 512<<10)}}
	if sent := send[map[string]any](t, set); sent["Policy"] == nil || sent["Object"] != nil {
		t.Errorf("Consul's form: %v, the old form: %v", sent["Policy"] != nil, sent["Object"] != nil)
	}
}
