// Prints the exported names and signatures of the Go client, one item a line. Run it in the client's directory.
package main

import (
	"fmt"
	"go/importer"
	"go/token"
	"go/types"
	"io"
	"log"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
)

// private stands for a type that a program cannot name.
const private = "<private>"

var packages = []string{".", "./tuple"}

func main() {
	// The compiler's export data has the types as a program sees them.
	exports := map[string]string{}
	for _, line := range list("-deps", "-export", "-f", "{{.ImportPath}} {{.Export}}") {
		path, file, _ := strings.Cut(line, " ")
		exports[path] = file
	}
	open := func(path string) (io.ReadCloser, error) { return os.Open(exports[path]) }
	compiled := importer.ForCompiler(token.NewFileSet(), "gc", open)
	for _, path := range list() {
		pkg, err := compiled.Import(path)
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println("package", pkg.Name(), path)
		for _, name := range pkg.Scope().Names() {
			if token.IsExported(name) {
				printObject(pkg.Name()+"."+name, pkg.Scope().Lookup(name))
			}
		}
	}
}

func list(flags ...string) []string {
	command := exec.Command("go", slices.Concat([]string{"list"}, flags, packages)...)
	command.Stderr = os.Stderr
	output, err := command.Output()
	if err != nil {
		log.Fatal(err)
	}
	return strings.Split(strings.TrimSpace(string(output)), "\n")
}

func printObject(path string, object types.Object) {
	switch object.(type) {
	case *types.Const:
		fmt.Println("const", path, describe(object.Type()))
	case *types.Var:
		fmt.Println("var", path, describe(object.Type()))
	case *types.Func:
		fmt.Println("func", path+signature(object.Type()))
	case *types.TypeName:
		printType(path, object.Type())
	}
}

func printType(path string, named types.Type) {
	fmt.Println("type", path)
	if types.Comparable(named) {
		fmt.Println("type", path, "is comparable")
	}
	if fields, isStruct := named.Underlying().(*types.Struct); isStruct {
		fmt.Println("type", path, "is a struct")
		printFields(path, fields)
	} else if underlying := describe(named.Underlying()); !strings.Contains(underlying, private) {
		fmt.Println("type", path, "is", underlying)
	}
	// A pointer also has the methods of its value, so a receiver may change from a pointer to a value, but not back.
	for receiver, with := range map[string]types.Type{path: named, "(*" + path + ")": types.NewPointer(named)} {
		for method := range types.NewMethodSet(with).Methods() {
			if method.Obj().Exported() {
				fmt.Println("func", receiver+"."+method.Obj().Name()+signature(method.Type()))
			}
		}
	}
}

// printFields omits the fields of embedded structs, because a literal cannot set them.
func printFields(path string, fields *types.Struct) {
	for field := range fields.Fields() {
		if field.Exported() {
			fmt.Println("field", path+"."+field.Name(), describe(field.Type()))
		}
	}
}

func signature(function types.Type) string { return strings.TrimPrefix(describe(function), "func") }

var (
	unexported = regexp.MustCompile(`\b\w+\.[a-z_]\w*`)
	synonyms   = strings.NewReplacer("interface{}", "any", "uint8", "byte")
)

func describe(t types.Type) string {
	text := types.TypeString(withoutNames(t), (*types.Package).Name)
	return synonyms.Replace(unexported.ReplaceAllString(text, private))
}

// withoutNames removes the names of parameters and results, which no caller depends on.
func withoutNames(t types.Type) types.Type {
	function, isFunction := t.(*types.Signature)
	if !isFunction || function.TypeParams() != nil {
		return t
	}
	unnamed := func(tuple *types.Tuple) *types.Tuple {
		var variables []*types.Var
		for variable := range tuple.Variables() {
			variables = append(variables, types.NewParam(token.NoPos, nil, "", withoutNames(variable.Type())))
		}
		return types.NewTuple(variables...)
	}
	return types.NewSignatureType(nil, nil, nil, unnamed(function.Params()), unnamed(function.Results()), function.Variadic())
}
