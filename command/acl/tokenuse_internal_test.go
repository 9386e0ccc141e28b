package acl

import (
	"reflect"
	"testing"

	"github.com/hashicorp/consul/api"
)

// Each field of a list entry arrives in the token, also a field that a later version of the API module adds.
func TestListEntryBecomesAWholeToken(t *testing.T) {
	t.Parallel()
	for field := range reflect.TypeFor[api.ACLTokenListEntry]().Fields() {
		var e tokenEntryWithUse
		switch v := reflect.ValueOf(&e.ACLTokenListEntry).Elem().FieldByIndex(field.Index); v.Kind() {
		case reflect.String:
			v.SetString("x")
		case reflect.Bool:
			v.SetBool(true)
		case reflect.Uint64:
			v.SetUint(1)
		case reflect.Slice:
			v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		case reflect.Pointer:
			v.Set(reflect.New(v.Type().Elem()))
		default:
			e.CreateTime = e.CreateTime.AddDate(2000, 0, 0)
		}
		if got, want := e.token(), asObject[api.ACLToken](e.ACLTokenListEntry); !reflect.DeepEqual(got, want) {
			t.Errorf("%s: %+v, want %+v", field.Name, got, want)
		}
	}
}
