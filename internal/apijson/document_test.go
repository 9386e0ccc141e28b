package apijson

import (
	"slices"
	"strings"
	"testing"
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
