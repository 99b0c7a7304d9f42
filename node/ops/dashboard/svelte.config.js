// Everything is compiled in runes mode.
export default { compilerOptions: { runes: true } }
