package rpc

import (
	"reflect"

	"lictor/rpc/wire"
)

// withDatacenter returns args with the name of the called server's datacenter, if args is a request that names none. That is
// what "" means to servers of Lictor. Those of Consul look for a datacenter with this name, and find no path to it.
func withDatacenter(method string, args any, dc string) any {
	if dc == "" || wire.Methods[method].Program >= wire.LictorMethod { // for some of those, "" means all datacenters
		return args
	}
	v := reflect.Indirect(reflect.ValueOf(args))
	if v.Kind() != reflect.Struct {
		return args
	}
	if f := v.FieldByName("Datacenter"); !f.IsValid() || f.Kind() != reflect.String || f.Len() > 0 {
		return args
	}
	named := reflect.New(v.Type()) // the caller may share args with others
	named.Elem().Set(v)
	named.Elem().FieldByName("Datacenter").SetString(dc)
	return named.Interface()
}
