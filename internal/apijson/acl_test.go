package apijson

import (
	"math/rand"
	"reflect"
	"testing"
	"testing/quick"
	"time"

	"lictor/rpc/wire"
)

// fillSome gives about half of the fields of a struct a random value.
func fillSome(v reflect.Value, r *rand.Rand) {
	someTime := time.Unix(r.Int63n(1<<32), r.Int63n(3)*123456).In(time.FixedZone("", 1800*r.Intn(3)))
	for i := range v.NumField() {
		switch f := v.Field(i); {
		case v.Type().Field(i).Anonymous:
			fillSome(f, r)
		case r.Intn(2) == 0:
		case f.Type() == reflect.TypeFor[time.Time]():
			f.Set(reflect.ValueOf(someTime))
		case f.Type() == reflect.TypeFor[*time.Time]():
			f.Set(reflect.ValueOf(&someTime))
		default:
			value, _ := quick.Value(f.Type(), r)
			f.Set(value)
		}
	}
}

func TestTokenAppendedAsMarshalled(t *testing.T) {
	r := rand.New(rand.NewSource(1))
	for range 500 {
		var token wire.ACLToken
		var use wire.ACLTokenUse
		fillSome(reflect.ValueOf(&token).Elem(), r)
		fillSome(reflect.ValueOf(&use).Elem(), r)
		if got, want := appendToken(nil, &token, use), AppendJSON(nil, TokenOf(&token, use)); string(got) != string(want) {
			t.Fatalf("appended %s\nmarshalled %s", got, want)
		}
	}
}
