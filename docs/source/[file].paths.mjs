// Dynamic routes for linked files outside docs/.

import { outsideFiles, pageOf } from '../.vitepress/outside.mjs'

export default { paths: () => outsideFiles().map(pageOf) }
