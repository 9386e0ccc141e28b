package apijson_test

import (
	"math"
	"slices"
	"strings"
	"testing"

	"lictor/internal/apijson"
)

func TestEstimateOfAList(t *testing.T) {
	for _, n := range []int{1, 7, 9, 64, 1001} {
		list := slices.Repeat([]string{"a key"}, n)
		if got, want := apijson.EstimateListSize(list, apijson.AppendString), n*len(`"a key",`); got != want {
			t.Errorf("%d items: %d bytes, want %d", n, got, want)
		}
	}
}

func TestAllEncodersOfAListAgree(t *testing.T) {
	long := strings.Repeat("<", 20<<10)
	for _, list := range [][]string{nil, {"a"}, {"a", "", "b"}, {long, long, "a", long}} {
		want := string(apijson.AppendStrings(nil, list))
		var written strings.Builder
		if err := apijson.WriteList(&written, list, apijson.AppendString); err != nil || written.String() != want {
			t.Errorf("WriteList: %.50s, %v", &written, err)
		}
		if got := apijson.ListSize(list, apijson.AppendString, math.MaxInt); got != len(want) {
			t.Errorf("ListSize of %.50s is %d", want, got)
		}
		if got, err := apijson.AppendUpTo(nil, list, apijson.AppendString, len(want)); err != nil || string(got) != want {
			t.Errorf("AppendUpTo at the limit: %.50s, %v", got, err)
		}
		if _, err := apijson.AppendUpTo(nil, list, apijson.AppendString, len(want)-1); err == nil && len(list) > 0 {
			t.Errorf("AppendUpTo accepts %.50s, one byte above the limit", want)
		}
	}
}
