package apijson

import (
	"slices"
	"strings"
	"testing"

	"lictor/rpc/wire"
)

func TestEstimateOfAList(t *testing.T) {
	for _, n := range []int{128, 135, 1001} {
		list := slices.Repeat([]string{"a key"}, n)
		if got, want := List(list, AppendString).estimateSize(), len("[]")+n*len(`"a key",`); got != want {
			t.Errorf("%d items: %d bytes, want %d", n, got, want)
		}
	}
}

func TestAllEncodersOfADocumentAgree(t *testing.T) {
	long, huge := strings.Repeat("<", 20<<10), strings.Repeat("x", LargeList)
	short := func(n int) []string { return slices.Repeat([]string{"a"}, n) }
	for _, list := range [][]string{
		nil, {"a"}, {"a", "", "b"}, {long, long, "a", long}, short(1000), {"a", huge, "b"},
	} {
		want := `{"List":` + string(AppendStrings(nil, list)) + `}`
		d := List(list, AppendString).within([]byte(`{"List":`), []byte(`}`))
		var written strings.Builder
		if err := d.Write(&written); err != nil || written.String() != want {
			t.Errorf("Write: %.50s, %v", &written, err)
		}
		body, size, err := d.Encode(1)
		if isLarge := len(want) > LargeList; err != nil || size != len(want) || isLarge != (body == nil) || !isLarge && string(body) != want {
			t.Errorf("Encode without a limit: %.50s, %d bytes, %v", body, size, err)
		}
		d.limited = true
		if got, _, err := d.Encode(len(want)); err != nil || string(got) != want {
			t.Errorf("Encode at the limit: %.50s, %v", got, err)
		}
		if _, _, err := d.Encode(len(want) - 1); err == nil {
			t.Errorf("Encode accepts %.50s, one byte above the limit", want)
		}
	}
}

func TestWhatServersEncode(t *testing.T) {
	values := func(n, size int) *Document {
		return entries(&wire.IndexedDirEntries{Entries: slices.Repeat([]*wire.DirEntry{{Value: make([]byte, size)}}, n)})
	}
	for name, row := range map[string]struct {
		document *Document
		want     bool
	}{
		"one key":        {values(1, 100), true},
		"many keys":      {values(50_000, 100), true},
		"no key":         {values(0, 0), false},
		"a large value":  {values(1, 400<<10), false},
		"a large list":   {values(20_000, 1000), false},
		"an object":      {Object(1000, nil), true},
		"a large object": {Object(10_000, nil), false},
	} {
		if got := row.document.SuitsServers(); got != row.want {
			t.Errorf("%s: %t", name, got)
		}
	}
}
