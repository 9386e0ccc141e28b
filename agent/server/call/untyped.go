package call

import (
	"context"
	"fmt"
	"reflect"
)

// The exported constructors of methods are generic, so that the compiler checks each row. The code behind them is not, because
// the compiler would copy it for each pair of request and reply, which adds megabytes to the program.

// untypedFunc is a Func for the types of a signature. req and reply are pointers.
type untypedFunc = func(ctx context.Context, req, reply any) error

func untyped[Req, Reply any](run Func[Req, Reply]) untypedFunc {
	return func(ctx context.Context, req, reply any) error { return run(ctx, req.(*Req), reply.(*Reply)) }
}

// untypedCheck is like untyped, for the function that validates a request. If check is nil, all requests are valid.
func untypedCheck[Req any](check func(*Req) error) func(req any) error {
	return func(req any) error {
		if check == nil {
			return nil
		}
		return check(req.(*Req))
	}
}

// signature has the name of a method, and the pointer types of its request and its reply.
type signature struct {
	name       string
	req, reply reflect.Type
}

func signatureOf[Req, Reply any](name string) signature {
	return signature{name, reflect.TypeFor[*Req](), reflect.TypeFor[*Reply]()}
}

func (s signature) newRequest() any { return reflect.New(s.req.Elem()).Interface() }
func (s signature) newReply() any   { return reflect.New(s.reply.Elem()).Interface() }

// call checks the arguments of Methods.Call, and passes them to run as pointers.
func (s signature) call(ctx context.Context, run untypedFunc, args, reply any) error {
	switch reflect.TypeOf(args) {
	case s.req:
	case s.req.Elem():
		args = pointerToCopy(args)
	default:
		return fmt.Errorf("call: %s takes %v, not %T", s.name, s.req, args)
	}
	if reply == nil {
		reply = s.newReply()
	}
	if reflect.TypeOf(reply) != s.reply {
		return fmt.Errorf("call: %s gives %v, not %T", s.name, s.reply, reply)
	}
	return run(ctx, args, reply)
}

// pointerToCopy returns a pointer to a shallow copy of a request. req is the request or a pointer to it.
func pointerToCopy(req any) any {
	original := reflect.Indirect(reflect.ValueOf(req))
	copied := reflect.New(original.Type())
	copied.Elem().Set(original)
	return copied.Interface()
}

// clearReply zeroes a reply.
func clearReply(reply any) { reflect.ValueOf(reply).Elem().SetZero() }
