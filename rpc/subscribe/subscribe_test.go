package subscribe_test

import (
	"bytes"
	"encoding/hex"
	"errors"
	"io"
	"math/rand"
	"net/http"
	"reflect"
	"strconv"
	"strings"
	"testing"
	"testing/quick"
	"time"

	"lictor/rpc/subscribe"
	"lictor/rpc/wire"
)

// unframe returns the message in a frame.
func unframe(t testing.TB, framed []byte) []byte {
	t.Helper()
	r := bytes.NewReader(framed)
	b, err := subscribe.ReadMessage(r, subscribe.MaxMessage)
	if err != nil || r.Len() > 0 {
		t.Fatalf("read back: %v, %d bytes left", err, r.Len())
	}
	return b
}

// Consul's agents send this (the bytes were seen on the wire), and those of its older releases
// name the service in another field.
func TestRequestsOfOtherMakes(t *testing.T) {
	want := &subscribe.Request{Topic: subscribe.ServiceHealth, Key: "x", Datacenter: "dc1"}
	for _, text := range []string{"08012a0364633152030a0178", "08011201782a03646331"} {
		b, err := hex.DecodeString(text)
		if err != nil {
			t.Fatal(err)
		}
		got, err := subscribe.DecodeRequest(b)
		if err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s: %+v, %v", text, got, err)
		}
	}
	if got := hex.EncodeToString(unframe(t, subscribe.AppendRequest(nil, want))); got != "08012a0364633152030a0178" {
		t.Errorf("encoded as %s", got)
	}
}

// plain takes out of v what the messages do not tell apart: empty lists and maps from
// missing ones. Its texts become valid UTF-8.
func plain(v reflect.Value) {
	switch v.Kind() {
	case reflect.String:
		v.SetString(string([]rune(v.String())))
	case reflect.Pointer:
		if !v.IsNil() {
			plain(v.Elem())
		}
	case reflect.Struct:
		for i := range v.NumField() {
			plain(v.Field(i))
		}
	case reflect.Slice:
		if v.Len() == 0 {
			v.SetZero()
		}
		for i := range v.Len() {
			plain(v.Index(i))
		}
	case reflect.Map:
		if v.Len() == 0 {
			v.SetZero()
			return
		}
		out := reflect.MakeMap(v.Type())
		for _, k := range v.MapKeys() {
			key, value := reflect.New(k.Type()).Elem(), reflect.New(v.Type().Elem()).Elem()
			key.Set(k)
			value.Set(v.MapIndex(k))
			plain(key)
			plain(value)
			out.SetMapIndex(key, value)
		}
		v.Set(out)
	}
}

// Every field of an instance arrives: one that is added to the types of package wire and
// forgotten here fails this test.
func TestInstancesArriveWhole(t *testing.T) {
	arrives := func(index uint64, i wire.CheckServiceNode) bool {
		for n, c := range i.Checks {
			if c == nil {
				i.Checks[n] = &wire.HealthCheck{}
			}
		}
		plain(reflect.ValueOf(&i).Elem())
		event := subscribe.Event{Index: index, Health: &subscribe.InstanceChange{Instance: i}}
		want := &subscribe.Event{Index: index, Batch: []subscribe.Event{event, event}}
		got, err := subscribe.DecodeEvent(unframe(t, subscribe.AppendEvent(nil, want)))
		if err != nil {
			t.Log(err)
			return false
		}
		if !reflect.DeepEqual(got, want) {
			t.Logf("got  %+v\nwant %+v", got.Batch[0].Health, want.Batch[0].Health)
			return false
		}
		return true
	}
	if err := quick.Check(arrives, &quick.Config{MaxCount: 100, Rand: rand.New(rand.NewSource(1))}); err != nil {
		t.Error(err)
	}
}

// What a service carries for a mesh arrives too.
func TestMeshSettingsArrive(t *testing.T) {
	want := wire.MeshSettings{
		Proxy: &wire.ProxySettings{DestinationServiceName: "web", Mode: "direct", Config: map[string]any{"timeout": "5s", "n": 7.0},
			Upstreams: []wire.ProxyUpstream{{DestinationName: "db", LocalBindPort: 5432}}},
		Connect: &wire.ConnectSettings{Native: true},
		Ports:   []wire.ServicePort{{Name: "http", Port: 80, Default: true}},
	}
	event := &subscribe.Event{Health: &subscribe.InstanceChange{Instance: wire.CheckServiceNode{
		Service: &wire.NodeService{ID: "proxy", Port: 80, Locality: &wire.Locality{Region: "r", Zone: "z"}, MeshSettings: want},
	}}}
	got, err := subscribe.DecodeEvent(unframe(t, subscribe.AppendEvent(nil, event)))
	if err != nil || !reflect.DeepEqual(got, event) {
		t.Errorf("%+v, %v", got, err)
	}
}

func TestDefaultPortArrivesAsThePort(t *testing.T) {
	service := &wire.NodeService{MeshSettings: wire.MeshSettings{Ports: []wire.ServicePort{{Name: "http", Port: 80, Default: true}}}}
	event := &subscribe.Event{Health: &subscribe.InstanceChange{Instance: wire.CheckServiceNode{Service: service}}}
	got, err := subscribe.DecodeEvent(unframe(t, subscribe.AppendEvent(nil, event)))
	if err != nil || got.Health.Instance.Service.Port != 80 || service.Port != 0 {
		t.Errorf("%+v, %v", got, err)
	}
}

func TestNegativeDuration(t *testing.T) {
	check := &wire.HealthCheck{Definition: wire.HealthCheckDefinition{Timeout: -1500 * time.Millisecond}}
	event := &subscribe.Event{Health: &subscribe.InstanceChange{Instance: wire.CheckServiceNode{Checks: []*wire.HealthCheck{check}}}}
	got, err := subscribe.DecodeEvent(unframe(t, subscribe.AppendEvent(nil, event)))
	if err != nil || got.Health.Instance.Checks[0].Definition.Timeout != -1500*time.Millisecond {
		t.Errorf("%+v, %v", got, err)
	}
}

// A peer cannot make us allocate by what it announces, nor by many elements of no size.
func TestHostileMessages(t *testing.T) {
	if _, err := subscribe.ReadMessage(strings.NewReader("\x00\xff\xff\xff\xffabc"), subscribe.MaxRequest); err == nil {
		t.Error("a message of 4 GiB was accepted")
	}
	if _, err := subscribe.ReadMessage(strings.NewReader("\x00\x00\x00\x10\x00abc"), subscribe.MaxRequest); !errors.Is(err, io.ErrUnexpectedEOF) {
		t.Errorf("a message that ends early: %v", err)
	}
	if _, err := subscribe.ReadMessage(strings.NewReader("\x01\x00\x00\x00\x00"), subscribe.MaxRequest); err == nil {
		t.Error("a compressed message was accepted")
	}
	empty := bytes.Repeat([]byte{0x1a, 0}, 10000)                // checks without a field
	instance := append([]byte{0x12, 0xa0, 0x9c, 0x01}, empty...) // field 2, 20,000 bytes
	if _, err := subscribe.DecodeEvent(append([]byte{0x52, 0xa4, 0x9c, 0x01}, instance...)); err == nil || !strings.Contains(err.Error(), "too many") {
		t.Errorf("10,000 empty checks: %v", err)
	}
}

// A check with no field set is a check, and not a nil pointer.
func TestEmptyCheck(t *testing.T) {
	event, err := subscribe.DecodeEvent([]byte("\x52\x04\x12\x02\x1a\x00"))
	want := []*wire.HealthCheck{{}}
	if err != nil || event.Health == nil || !reflect.DeepEqual(event.Health.Instance.Checks, want) {
		t.Errorf("%+v, %v", event, err)
	}
}

// Short elements are as good as long ones.
func TestManyShortTags(t *testing.T) {
	service := &wire.NodeService{ID: "web", Service: "web"}
	for i := range 1000 {
		service.Tags = append(service.Tags, strconv.Itoa(i%10))
	}
	event := &subscribe.Event{Health: &subscribe.InstanceChange{Instance: wire.CheckServiceNode{Node: &wire.Node{Node: "a"}, Service: service}}}
	if _, err := subscribe.DecodeEvent(unframe(t, subscribe.AppendEvent(nil, event))); err != nil {
		t.Error(err)
	}
}

func TestStatus(t *testing.T) {
	h := http.Header{}
	subscribe.WriteStatus(h, subscribe.Status(subscribe.Aborted, "100%% new\n"))
	trailer := http.Header{}
	for k, v := range h {
		trailer[strings.TrimPrefix(k, http.TrailerPrefix)] = v
	}
	var status *subscribe.StatusError
	if err := subscribe.ReadStatus(trailer); !errors.As(err, &status) || status.Code != subscribe.Aborted || status.Text != "100% new\n" {
		t.Errorf("%v from %v", err, h)
	}
	if err := subscribe.ReadStatus(http.Header{"Grpc-Status": {"0"}}); err != nil {
		t.Error(err)
	}
}

func FuzzDecode(f *testing.F) {
	f.Add([]byte("\x08\x01\x2a\x03dc1\x52\x03\x0a\x01x"))
	f.Add(unframe(f, subscribe.AppendEvent(nil, &subscribe.Event{Index: 7, Health: &subscribe.InstanceChange{Instance: wire.CheckServiceNode{
		Node: &wire.Node{Node: "a", Meta: map[string]string{"k": "v"}}, Service: &wire.NodeService{ID: "b", Tags: []string{"t"}},
		Checks: []*wire.HealthCheck{{CheckID: "c", Definition: wire.HealthCheckDefinition{Interval: time.Second}}},
	}}})))
	f.Fuzz(func(t *testing.T, b []byte) {
		if r, err := subscribe.DecodeRequest(b); err == nil {
			again, err := subscribe.DecodeRequest(unframe(t, subscribe.AppendRequest(nil, r)))
			plain(reflect.ValueOf(r).Elem())
			if err != nil || !reflect.DeepEqual(r, again) {
				t.Errorf("%+v became %+v, %v", r, again, err)
			}
		}
		subscribe.DecodeEvent(b) // must end, and without a panic
	})
}
