package fsm

import (
	"encoding/json"
	"reflect"
	"testing"
	"time"
)

// fillTimes sets every time that v can contain. Each pointer and each slice gets one element.
func fillTimes(v reflect.Value, to time.Time) {
	switch {
	case v.Type() == reflect.TypeFor[time.Time]():
		v.Set(reflect.ValueOf(to))
	case v.Kind() == reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		fillTimes(v.Elem(), to)
	case v.Kind() == reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		fillTimes(v.Index(0), to)
	case v.Kind() == reflect.Struct:
		for i := range v.NumField() {
			fillTimes(v.Field(i), to)
		}
	}
}

// This test fails if a request gets a time that setTimesToUTC does not know.
func TestAllTimesOfDecisionsAreInUTC(t *testing.T) {
	t.Parallel()
	local := time.Date(2030, 1, 2, 3, 4, 5, 6, time.FixedZone("", 2*60*60))
	asJSON := func(v any) string {
		b, err := json.Marshal(v)
		if err != nil {
			t.Fatal(err)
		}
		return string(b)
	}
	for mt, row := range entryTypes {
		if !mt.LeaderDecides() {
			continue
		}
		request, want := row.newBody(), row.newBody()
		fillTimes(reflect.ValueOf(request).Elem(), local)
		fillTimes(reflect.ValueOf(want).Elem(), local.UTC())
		before := asJSON(request)
		body := row.bodyOf(request)
		setTimesToUTC(body)
		if asJSON(body) != asJSON(want) {
			t.Errorf("type %d:\n got %s\nwant %s", mt, asJSON(body), asJSON(want))
		}
		if asJSON(request) != before {
			t.Errorf("type %d: the caller's request has changed", mt)
		}
	}
}
