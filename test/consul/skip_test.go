package consul_test

import (
	"errors"
	"math"
	"strings"
	"testing"
	"time"

	rpcclient "lictor/rpc/client"
	"lictor/rpc/wire"
	"lictor/test/consul"
	"lictor/test/harness"
)

// Consul skips an unknown field of any type, except a map whose keys are not strings. TestConsulCanSkipEveryField in rpc/wire applies this
// rule to our types.
func TestWhatConsulSkips(t *testing.T) {
	t.Parallel()
	release := consul.Find(t)
	c := harness.New(t, t.TempDir())
	c.MayNotDecode = true
	s := c.AddServer("s1")
	consul.Configure(s, release.Program, "dc1", false)
	harness.Must(t, consul.Start(c))
	call := func(unknown any) error {
		pool := rpcclient.NewPool(rpcclient.PoolConfig{})
		defer pool.Close()
		request := map[string]any{"Datacenter": "dc1", "Key": "k", "Unknown": unknown}
		return harness.CallServer(t, pool, harness.RPCTarget(s), wire.MethodKVSGet, request, nil)
	}
	type inner struct{ List []map[string]*inner }
	for _, skipped := range []any{
		nil, true, math.MinInt64, uint64(math.MaxUint64), float32(0.5), math.Inf(1), time.Hour, time.Now(), time.Time{},
		"", "\xff", strings.Repeat("x", 200), strings.Repeat("x", 1<<17), []byte{0, 0xff}, [16]byte{1}, []any{1, "x", nil},
		inner{[]map[string]*inner{{"": nil, "x": {}}}}, map[wire.ProblemKind]bool{"x": true},
	} {
		if err := call(skipped); err != nil {
			t.Errorf("Consul does not skip a %T: %v", skipped, err)
		}
	}
	if err := c.DecodingErrors(); err != nil {
		t.Fatal(err)
	}
	if !release.Before("1.8") { // later releases may skip more
		return
	}
	for _, refused := range []any{
		map[uint64]int{2: 1}, map[bool]int{true: 1}, map[float64]int{0.5: 1}, map[struct{ A string }]int{{}: 1},
		[]any{map[string]any{"deep": map[int]int{2: 1}}},
	} {
		if call(refused) == nil {
			t.Errorf("Consul skips %v", refused)
		}
	}
	harness.Await(t, "the harness to notice a decoding error", func() error {
		if c.DecodingErrors() == nil {
			return errors.New("the log has none")
		}
		return nil
	})
}
