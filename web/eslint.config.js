import js from "@eslint/js";
import hooks from "eslint-plugin-react-hooks";
import typescript from "typescript-eslint";

export default typescript.config(
  { ignores: [".manual", "dist", "src/api/schema.d.ts"] },
  js.configs.recommended,
  typescript.configs.strict,
  {
    files: ["src/**/*.{ts,tsx}"],
    plugins: { "react-hooks": hooks },
    rules: {
      "react-hooks/rules-of-hooks": "error",
      "react-hooks/exhaustive-deps": "error",
      // Users' text stays text.
      "no-restricted-syntax": [
        "error",
        "JSXAttribute[name.name='dangerouslySetInnerHTML']",
        "MemberExpression[property.name=/^(innerHTML|outerHTML|insertAdjacentHTML)$/]",
        {
          selector:
            "CallExpression[callee.property.name='PATCH'], CallExpression[callee.property.name='PUT'][arguments.0.value=/(name.|cluster)$/]:not([arguments.0.value=/upload/])",
          message: "Change objects with EditDialog or src/api/edit.ts, which keep the changes of others.",
        },
      ],
    },
  },
);
