package local

import (
	"encoding/json"
	"math"
	"math/rand/v2"
	"reflect"
	"testing"

	"github.com/hashicorp/go-metrics"

	"lictor/agent/telemetry"
	"lictor/rpc/wire"
)

func expectSameJSON(t *testing.T, got []byte, v any) {
	t.Helper()
	if want, err := json.Marshal(v); err != nil || string(got) != string(want) {
		t.Fatalf("got\n%s\nwant\n%s %v", got, want, err)
	}
}

// setSome gives a third of the parts of v a value.
func setSome(random *rand.Rand, v reflect.Value, depth int) {
	switch t := v.Type(); {
	case !v.CanSet() || depth > 4:
	case t.Kind() == reflect.Struct:
		for _, field := range v.Fields() {
			if random.IntN(3) == 0 {
				setSome(random, field, depth+1)
			}
		}
	case t.Kind() == reflect.String:
		v.SetString([]string{"web", "<é>\n\xff"}[random.IntN(2)])
	case t.Kind() == reflect.Bool:
		v.SetBool(true)
	case v.CanInt():
		v.SetInt(random.Int64N(100))
	case v.CanUint():
		v.SetUint(random.Uint64N(100))
	case t.Kind() == reflect.Pointer:
		v.Set(reflect.New(t.Elem()))
		setSome(random, v.Elem(), depth+1)
	case t.Kind() == reflect.Slice:
		v.Set(reflect.MakeSlice(t, 2, 2))
		setSome(random, v.Index(0), depth+1)
	case t.Kind() == reflect.Map:
		key, item := reflect.New(t.Key()).Elem(), reflect.New(t.Elem()).Elem()
		setSome(random, key, depth+1)
		setSome(random, item, depth+1)
		v.Set(reflect.MakeMap(t))
		v.SetMapIndex(key, item)
	}
}

func TestAppendService(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for range 5000 {
		var a API
		var s wire.NodeService
		setSome(random, reflect.ValueOf(&s).Elem(), 0)
		a.Datacenter = []string{"dc1", ""}[random.IntN(2)]
		service := a.apiService(&s)
		expectSameJSON(t, appendService(nil, service), service)
	}
}

func TestAppendSummary(t *testing.T) {
	random := rand.New(rand.NewPCG(3, 4))
	for n := range 100 {
		var m telemetry.Memory
		for range n {
			record := []func([]string, float32, []metrics.Label){m.SetGaugeWithLabels, m.IncrCounterWithLabels, m.AddSampleWithLabels}
			labels := []metrics.Label{{Name: "z", Value: "<\n"}, {Name: "a"}}[:random.IntN(3)]
			value := random.NormFloat64() * math.Pow10(random.IntN(40)-12)
			record[random.IntN(3)]([]string{"a", string(rune('a' + random.IntN(5)))}, float32(value), labels)
		}
		summary := m.Summary()
		expectSameJSON(t, appendSummary(nil, summary), summary)
	}
}
