package ui

import (
	"encoding/json"
	"fmt"
	"net/http/httptest"
	"net/url"
	"slices"
	"testing"
	"unicode"

	"golang.org/x/text/unicode/norm"
)

// findKeys returns the keys that a search for query finds.
func findKeys(t *testing.T, query string, keys ...string) []string {
	t.Helper()
	list, _ := json.Marshal(keys)
	u, _ := pagesOf(t, map[string]string{"GET /v1/kv/": string(list)})
	return captured(ask(u, near, "GET", "keys?q="+url.QueryEscape(query), nil, nil), listedKeys)
}

func TestSearchIgnoresCaseAndAccents(t *testing.T) {
	for _, spellings := range [][]string{
		{"r\u00e9sum\u00e9", "re\u0301sume\u0301", "R\u00c9SUM\u00c9", "RE\u0301SUME\u0301", "resume"},
		{"straße", "STRASSE", "STRAẞE"},
		{"οδός", "ΟΔΌΣ", "ΟΔΟΣ", "οδόσ"},
		{"İzmir", "izmir", "İZMİR", "IZMIR"},
		{"ışık", "IŞIK", "Işık"},
		{"Йошкар-Ола", "йошкар-ола", "И\u0306ОШКАР-ОЛА"},
		{"Vi\u1ec7t", "vie\u0323\u0302t", "VIE\u0302\u0323T"},
		{"\ud55c", "\u1112\u1161\u11ab"},
		{"\u304c", "\u304b\u3099"},
	} {
		for _, query := range spellings {
			if got := findKeys(t, query, append(spellings, "other")...); !slices.Equal(got, spellings) {
				t.Errorf("%+q finds %+q, want %+q", query, got, spellings)
			}
		}
	}
	// In these scripts, a mark makes another letter or syllable.
	for query, key := range map[string]string{"\u304b": "\u304b\u3099", "\ud558": "\ud55c", "कुल": "कल"} {
		if got := findKeys(t, query, key); len(got) > 0 {
			t.Errorf("%+q finds %+q", query, got)
		}
	}
}

func TestAllFormsOfALetterAreFoldedAlike(t *testing.T) {
	for r := range unicode.MaxRune + 1 {
		if !unicode.IsLetter(r) {
			continue
		}
		want := foldForSearch(string(r))
		for _, other := range []string{string(unicode.ToUpper(r)), string(unicode.ToLower(r)), string(unicode.ToTitle(r)), norm.NFD.String(string(r))} {
			if got := foldForSearch(other); got != want {
				t.Errorf("%+q becomes %+q, but %+q becomes %+q", r, want, other, got)
			}
		}
	}
}

// BenchmarkSearch measures the search alone, in 500,000 key names.
func BenchmarkSearch(b *testing.B) {
	for _, percent := range []int{0, 1, 100} {
		keys := make([]keyLink, 500_000)
		for i := range keys {
			keys[i].Name = fmt.Sprintf("config/Team-%d/feature-%06d", i%10, i)
			if i%100 < percent {
				keys[i].Name += "/Größe"
			}
		}
		v := &visit{r: httptest.NewRequest("GET", "/?q=team-3+feature", nil)}
		b.Run(fmt.Sprintf("%d%% not ASCII", percent), func(b *testing.B) {
			for b.Loop() {
				search(v, slices.Clone(keys))
			}
		})
	}
}
