package fsm_test

import (
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"lictor/agent/server/fsm"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// fieldValues has the values of string fields, by "Type.Field" or by "Field". All other strings are one of a few names, so that
// random requests often meet the same objects.
var fieldValues = map[string]string{
	"KVSRequest.Op":           "set,set,cas,lock,lock,unlock,delete,delete-cas,delete-tree",
	"TxnKVOp.Verb":            "set,cas,lock,unlock,delete,delete-tree,get,get-tree,check-index",
	"Verb":                    "set,set,set,cas,get,delete,delete-cas",
	"SessionRequest.Op":       "create,create,create,destroy",
	"legacyTokenRequest.Op":   "set,delete",
	"caRequest.Op":            "set-config,set-roots,set-roots-config,set-provider-state,delete-provider-state,increment-provider-serial",
	"intentionRequest.Op":     "create,update,upsert,delete,delete-all",
	"PreparedQueryRequest.Op": "create,create,update,delete",
	"AreaRequest.Op":          wire.AreaCreate + "," + wire.AreaDelete,
	"Op":                      "upsert,upsert,upsert-cas,delete",
	"Kind":                    "service-defaults,proxy-defaults,service-intentions,service-router",
	"NodeService.Kind":        ",,connect-proxy",
	"Status":                  "passing,passing,warning,critical,",
	"Behavior":                ",release,delete",
	"HealthCheck.Type":        ",ttl,session",
	"HealthCheck.Node":        ",,a",
	"ServiceID":               ",,a,A",
	"ACLToken.AuthMethod":     ",,,a",
	"PreparedQuery.Session":   ",,a",
	"CARoot.ID":               "a,b",
	"Partition":               ",default",
}

// filler sets all fields of a request to random values.
type filler struct {
	*rand.Rand
	lastIndex uint64
}

func (f filler) text(field string) string {
	values, ok := fieldValues[field]
	if _, name, _ := strings.Cut(field, "."); !ok {
		if values, ok = fieldValues[name]; !ok {
			values = "a,a,a,A,b,b,ab,"
		}
	}
	list := strings.Split(values, ",")
	return list[f.IntN(len(list))]
}

// fill sets v, which is the field with this name, or a part of it. Pointers, lists and maps are often nil or empty.
func (f filler) fill(v reflect.Value, field string) {
	switch kind := v.Kind(); {
	case !v.CanSet():
	case v.Type() == reflect.TypeFor[time.Time]():
		v.Set(reflect.ValueOf(exampleTime(f.IntN(24))))
	case kind == reflect.Struct:
		for i := range v.NumField() {
			f.fill(v.Field(i), v.Type().Name()+"."+v.Type().Field(i).Name)
		}
	case kind == reflect.String:
		v.SetString(f.text(field))
	case field == "Coordinate.Vec":
		v.Set(reflect.ValueOf(make([]float64, 8)))
	case f.IntN(2) == 0 && field != "caRequest.Roots" && field != "caRequest.ProviderState": // the zero value; Consul never leaves those two nil
	case kind == reflect.Bool:
		v.SetBool(true)
	case v.CanUint() && strings.HasSuffix(field, "Index"):
		v.SetUint(f.lastIndex - f.Uint64N(min(f.lastIndex+1, 20)))
	case v.CanUint(), v.CanInt(), v.CanFloat():
		v.Set(reflect.ValueOf(1 + f.IntN(2)).Convert(v.Type()))
	case kind == reflect.Interface:
		v.Set(reflect.ValueOf([]any{"a", 1, -1, 1.5, []any{}, map[string]any{"Name": "a"}}[f.IntN(6)]))
	case kind == reflect.Pointer:
		v.Set(f.element(v.Type(), field))
	case kind == reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 0, 0))
		for range f.IntN(3) {
			v.Set(reflect.Append(v, f.element(v.Type().Elem(), field)))
		}
	case v.Type() == reflect.TypeFor[map[string]any](): // an object of Consul
		v.Set(reflect.ValueOf(map[string]any{
			"ID": f.text(""), "Name": f.text(""), "Datacenter": f.text(""), "SourceName": f.text(""), "Protocol": f.text(""), "Active": f.IntN(2) == 0,
		}))
	case kind == reflect.Map:
		v.Set(reflect.MakeMap(v.Type()))
		for range f.IntN(3) {
			v.SetMapIndex(f.element(v.Type().Key(), ""), f.element(v.Type().Elem(), ""))
		}
	}
}

// element returns a random value that is not a nil pointer.
func (f filler) element(t reflect.Type, field string) reflect.Value {
	if t.Kind() == reflect.Pointer {
		return f.element(t.Elem(), field).Addr()
	}
	v := reflect.New(t).Elem()
	f.fill(v, field)
	return v
}

// storedObjects returns all objects of a state as text. Unlike the digests, it has their indexes.
func storedObjects(f *fsm.FSM) (all []string) {
	for obj := range f.State().Snapshot().All() {
		switch o := obj.(type) {
		case *state.ScopeIndex: // a restore raises the indexes of blocking queries
			continue
		case *state.NodeCoordinate:
			obj = o.Coordinate
		case *state.Instance: // the name of the node is only a reference, in any case
			obj = state.Instance{Node: wire.Fold(o.Node), Service: o.Service}
		}
		all = append(all, shownResult(obj))
	}
	return all
}

// checkpoint has some entries, their results, and the state after them.
type checkpoint struct {
	entries          []*raft.Log
	results, objects []string
	state            *state.Snapshot
}

// leadAtRandom applies random requests of all types one by one.
func leadAtRandom(t *testing.T, seed uint64) []checkpoint {
	leader, f := newFSM(t), filler{Rand: rand.New(rand.NewPCG(seed, 4))}
	types := append(fsm.AllTypes(), slices.Repeat([]fsm.MessageType{fsm.Register, fsm.Txn, fsm.Session, fsm.KVS, fsm.ACLToken}, 4)...)
	checkpoints := make([]checkpoint, 40)
	for i := range checkpoints {
		c := &checkpoints[i]
		apply := func(data []byte) {
			f.lastIndex++
			e := &raft.Log{Index: f.lastIndex, Type: raft.LogCommand, Data: data, AppendedAt: time.Now()}
			c.entries, c.results = append(c.entries, e), append(c.results, shownResult(leader.Apply(e)))
			time.Sleep(time.Second)
		}
		if i == len(checkpoints)/4 {
			apply(fsm.FinishTakeover())
		}
		for range 1 + f.IntN(64) {
			p, err := leader.EncodeFilled(types[f.IntN(len(types))], func(body any) { f.fill(reflect.ValueOf(body).Elem(), "") })
			if err != nil { // the leader refuses the request
				continue
			}
			for _, data := range p.Entries {
				apply(data)
			}
		}
		c.objects, c.state = storedObjects(leader), leader.State().Snapshot()
	}
	return checkpoints
}

// A follower applies the log in batches, restarts from a snapshot after each batch, and does so when all times in the log have
// passed. It must get the leader's results, objects and digests. Each field of each type of entry is random.
func TestEntriesOfAllTypesGiveAllServersTheSameData(t *testing.T) {
	t.Parallel()
	for seed := range uint64(10) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			if seed > 0 && testing.Short() {
				t.Skip("make test-long runs it")
			}
			synctest.Test(t, func(t *testing.T) {
				checkpoints, follower := leadAtRandom(t, seed), newFSM(t)
				time.Sleep(time.Until(exampleTime(24)))
				for _, c := range checkpoints {
					for i, result := range follower.ApplyBatch(c.entries) {
						if got := shownResult(result); got != c.results[i] {
							t.Fatalf("entry %d: the leader got\n%s\nand the follower\n%s", c.entries[i].Index, c.results[i], got)
						}
					}
					saved := snapshotOf(t, follower)
					follower = newFSM(t)
					load(t, follower, saved)
					if got := storedObjects(follower); !slices.Equal(got, c.objects) {
						t.Fatalf("only the leader has\n%s\nand only the follower\n%s", missingFrom(got, c.objects), missingFrom(c.objects, got))
					}
					if tables := differentTables(t, c.state, follower.State().Snapshot()); len(tables) > 0 {
						t.Fatalf("the digests of %v differ", tables)
					}
				}
			})
		})
	}
}

func missingFrom(list, wanted []string) []string {
	return slices.DeleteFunc(slices.Clone(wanted), func(s string) bool { return slices.Contains(list, s) })
}
