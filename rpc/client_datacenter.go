package rpc

import (
	"reflect"

	"lictor/rpc/wire"
)

// withDatacenter names the datacenter in a request that leaves it empty. Lictor's servers read "" as their own datacenter, but
// Consul's servers look for a datacenter named "", and find no path to it.
//
// It returns a copy of args with the field Datacenter set to dc. It returns args itself if that field is set or missing.
func withDatacenter(method string, args any, dc string) any {
	// Methods that only Lictor has are left alone. For some of them, "" means all datacenters.
	onlyLictorHasMethod := wire.Methods[method].Program >= wire.LictorMethod
	if dc == "" || onlyLictorHasMethod {
		return args
	}
	v := reflect.Indirect(reflect.ValueOf(args))
	if v.Kind() != reflect.Struct {
		return args
	}
	if f := v.FieldByName("Datacenter"); !f.IsValid() || f.Kind() != reflect.String || f.Len() > 0 {
		return args
	}
	argsCopy := reflect.New(v.Type()) // a copy, because other goroutines may use args
	argsCopy.Elem().Set(v)
	argsCopy.Elem().FieldByName("Datacenter").SetString(dc)
	return argsCopy.Interface()
}
